//! `ballast-backup`, with directories, with SeaweedFS, and beside a cluster.

mod faults;
mod format;
mod guide;
mod histories;
mod hostile;
mod images;
mod isolation;
mod jobs;
mod lock;
mod s3;
mod standby;

use ballast_e2e::guide::Shell;
use ballast_e2e::s3::S3;
use ballast_e2e::scratch::Scratch;

/// Defines the only repository of the shell's `ballast-backup`: a folder, or a prefix on that
/// server.
fn define(shell: &mut Shell, scratch: &Scratch, s3: Option<&S3>) {
    let place = match s3 {
        None => format!("url = 'file://{}'", scratch.file("repository")),
        Some(s3) => {
            shell.replace("ballast-backup", &format!("{} ballast-backup", s3.enter()));
            shell.write("offsite.credentials", S3::CREDENTIALS);
            let (bucket, endpoint) = (S3::BUCKET, S3::ENDPOINT);
            format!(
                "url = 's3://{bucket}/prod'\nendpoint = '{endpoint}'\n\
                 credentials_file = 'offsite.credentials'"
            )
        }
    };
    shell.write(
        "backup.toml",
        &format!("[repositories.offsite]\n{place}\nkey_file = 'offsite.key'"),
    );
    shell.run("BALLAST_BACKUP_CONFIG=$PWD/backup.toml");
}

/// A shell with a new repository.
fn shell(scratch: &Scratch, s3: Option<&S3>) -> Shell {
    let mut shell = Shell::new(scratch, "");
    define(&mut shell, scratch, s3);
    shell.run("ballast-backup init");
    shell
}

/// Runs a command that must end with this code and say these words.
#[track_caller]
fn ends(shell: &mut Shell, command: &str, code: u8, words: &str) {
    let said = shell.run(&format!("{{ {command}; }} 2>&1; echo \"exit $?\""));
    assert!(said.ends_with(&format!("exit {code}\n")) && said.contains(words), "{command}: {said}");
}

/// Checks that a backup has the bytes of a file.
#[track_caller]
fn is_of(shell: &mut Shell, backup: &str, file: &str) {
    shell.run(&format!("ballast-backup export {backup} - | cmp - {file}"));
}

/// Writes random blocks of 4 KiB into a file.
fn scribble(shell: &mut Shell, file: &str, first: u64, count: u64) {
    let place = format!("of={file} bs=4k seek={first} count={count}");
    shell.run(&format!("dd if=/dev/urandom {place} conv=notrunc iflag=fullblock status=none"));
}
