//! `init` and `key`, which make key files. Never replaces such a file.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;

use ballast_repository::{Fingerprint, Repository, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::cli::Key;
use crate::folder::Folder;
use crate::output::{Failure, Outcome, print};
use crate::place::{Location, Place, read_key};
use crate::session::{Machine, Session};
use crate::stores::Objects;

const KEEP_IT: &str =
    "Keep a copy of the key file on another machine: these backups cannot be read without a key.";

/// The key in the file, which is made if there is none. The text says what was done.
fn read_or_make(file: &Path, objects: &Objects) -> Result<(Secret, String), Failure> {
    if objects.folder.as_ref().is_some_and(|folder| folder.has(file)) {
        let problem = "anyone with access to the backups would also have their key. Store the \
                       key outside the repository";
        return Err(Failure::at(file)(problem));
    }
    let key = Secret::draw(&Machine);
    let write = || {
        let mut new = File::options().write(true).create_new(true).mode(0o600).open(file)?;
        writeln!(new, "{}", *Zeroizing::new(STANDARD.encode(&key.0[..])))?;
        new.sync_all()?;
        File::open(file.with_file_name("."))?.sync_all()
    };
    let (key, done) = match write() {
        Ok(()) => (key, "Created the key"),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            (read_key(file)?, "Used the existing key")
        }
        Err(error) => return Err(Failure::at(file)(error)),
    };
    let text =
        format!("{done} in {}, with the fingerprint {}.", file.display(), Fingerprint::of(&key));
    Ok((key, text))
}

pub async fn init(place: &Place) -> Result<Outcome, Failure> {
    if let Location::Folder(folder) = place.location()? {
        Folder(folder.clone()).make().map_err(Failure::at(&folder))?;
    }
    let objects = Objects::at(place).await?;
    Repository::check_empty(&*objects.store).await?;
    objects.check_bucket().await?;
    objects.check_new_objects().await?;
    let (key, done) = read_or_make(&place.key_file, &objects)?;
    let id = Repository::create(objects.store.clone(), Rc::new(Machine), key).await?.id();
    print(&format!("Created the repository {id} at {}.\n{done}\n{KEEP_IT}", place.url))?;
    if objects.store.keeps_versions() {
        print(
            "The bucket keeps versions. To free the space of deleted backups, add a lifecycle \
             rule that removes noncurrent versions.",
        )?;
    }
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
            let (key, done) = read_or_make(file, &session.objects)?;
            repository.add_key(&key).await?;
            print(&format!("{done} This key now opens the repository.\n{KEEP_IT}"))?;
        }
        Key::Remove { fingerprint } => {
            let key = Fingerprint::parse(&fingerprint.to_lowercase()).ok_or_else(|| {
                format!(
                    "{fingerprint:?} is not a fingerprint. Run `ballast-backup key list` to see \
                     the fingerprints"
                )
            })?;
            repository.remove_key(key).await?;
            print(&format!("Removed the key {key}."))?;
        }
    }
    Ok(Outcome::Whole)
}
