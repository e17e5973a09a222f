//! Paths in command lines that are printed to be pasted.

use std::path::Path;

/// The path as one word of a POSIX shell.
pub fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+,:@".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.into_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_a_quoted_path_as_it_was() {
        assert_eq!(quoted(Path::new("/etc/ballast/a-1.toml")), "/etc/ballast/a-1.toml");
        for path in ["my d;x", "it's", "$HOME `id` *", "~", "a\nb"] {
            let line = format!("printf %s {}", quoted(Path::new(path)));
            let printed = std::process::Command::new("sh").args(["-c", &line]).output().unwrap();
            assert_eq!(printed.stdout, path.as_bytes());
        }
    }
}
