//! `init` and `key`, and the files that hold keys. Never replaces such a file.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;

use ballast_repository::{Fingerprint, Repository, Secret};
use ballast_secure::at_rest::KeyText;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::cli::Key;
use crate::output::{Failure, Outcome, print};
use crate::place::{Location, Place};
use crate::session::{Machine, Session};
use crate::stores::{Objects, make_folder};

pub fn read(file: &Path) -> Result<Secret, Failure> {
    match KeyText::read(file).map_err(|error| error.to_string())? {
        KeyText::Plain(bytes) => Ok(Secret(bytes)),
        KeyText::Vault(_) => Err(Failure::at(file)(
            "Vault has encrypted it, and backups must be readable without Vault: give a plain key",
        )),
    }
}

/// The key in the file, which is made if there is none. The text says what was done.
fn read_or_make(file: &Path) -> Result<(Secret, String), Failure> {
    let key = Secret::draw(&Machine);
    let write = || {
        let mut new = File::options().write(true).create_new(true).mode(0o600).open(file)?;
        writeln!(new, "{}", *Zeroizing::new(STANDARD.encode(&key.0[..])))?;
        new.sync_all()?;
        File::open(file.with_file_name("."))?.sync_all()
    };
    let (key, done) = match write() {
        Ok(()) => (key, "Made the key"),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => (read(file)?, "Took the key"),
        Err(error) => return Err(Failure::at(file)(error)),
    };
    let text =
        format!("{done} in {}, with the fingerprint {}.", file.display(), Fingerprint::of(&key));
    Ok((key, text))
}

pub async fn init(place: &Place) -> Result<Outcome, Failure> {
    if let Location::Folder(folder) = place.location()? {
        make_folder(&folder).map_err(Failure::at(&folder))?;
        let real = |path: &Path| path.canonicalize().ok();
        let (beside, top) = (real(&place.key_file.with_file_name(".")), real(&folder));
        if beside.zip(top).is_some_and(|(beside, top)| beside.starts_with(top)) {
            let problem = "whoever has the backups would have their key: put it elsewhere";
            return Err(Failure::at(&place.key_file)(problem));
        }
    }
    let objects = Rc::new(Objects::at(place)?);
    Repository::check_empty(&*objects).await?;
    let (key, done) = read_or_make(&place.key_file)?;
    let id = Repository::create(objects, Rc::new(Machine), key).await?.id();
    print(&format!(
        "Made the repository {id} at {}.\n{done}\nKeep a copy of that file away from this machine: \
         without it, nobody can read these backups.",
        place.url
    ))?;
    Ok(Outcome::Whole)
}

pub async fn run(session: &Session, asked: &Key) -> Result<Outcome, Failure> {
    let repository = &session.repository;
    match asked {
        Key::List => {
            for key in repository.keys().await? {
                print(&format!(
                    "{key}{}",
                    if key == repository.key_in_use() { "  in use" } else { "" }
                ))?;
            }
        }
        Key::Add { file } => {
            let (key, done) = read_or_make(file)?;
            repository.add_key(&key).await?;
            print(&format!("{done} It opens the repository."))?;
        }
        Key::Remove { fingerprint } => {
            let key = Fingerprint::parse(&fingerprint.to_lowercase()).ok_or_else(|| {
                format!("{fingerprint:?} is no fingerprint: `ballast-backup key list` shows them")
            })?;
            repository.remove_key(key).await?;
            print(&format!("Removed the key {key}."))?;
        }
    }
    Ok(Outcome::Whole)
}
