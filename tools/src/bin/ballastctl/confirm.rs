//! Asks before data is destroyed or taken away.

use std::io::{self, BufRead, IsTerminal, Write};

/// The outcome of a confirmation prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The user typed the name.
    Yes,
    /// The user typed something else.
    No,
    /// There is nobody to ask: the input is not a terminal.
    Nobody,
}

/// Asks whether to delete a volume, by having its name typed.
///
/// # Errors
/// When the terminal can't be read or written.
pub fn confirm_delete(volume: &str) -> io::Result<Answer> {
    if !io::stdin().is_terminal() {
        return Ok(Answer::Nobody);
    }
    ask(volume, &mut io::stdin().lock(), &mut io::stderr())
}

/// Asks whether to delete a snapshot, by having its name typed.
///
/// # Errors
/// When the terminal can't be read or written.
pub fn confirm_delete_snapshot(snapshot: &str) -> io::Result<Answer> {
    if !io::stdin().is_terminal() {
        return Ok(Answer::Nobody);
    }
    let mut output = io::stderr();
    write!(output, "Snapshot {snapshot:?} will be lost. Type its name to delete it: ")?;
    typed(snapshot, &mut io::stdin().lock(), &mut output)
}

/// Confirms a rollback that loses something, which `loss` says: the user must type the volume's
/// name.
///
/// # Errors
/// When the terminal can't be read or written.
pub fn confirm_rollback(volume: &str, loss: &str) -> io::Result<Answer> {
    if !io::stdin().is_terminal() {
        return Ok(Answer::Nobody);
    }
    let mut output = io::stderr();
    write!(output, "{loss} Type the name of volume {volume:?} to roll it back: ")?;
    typed(volume, &mut io::stdin().lock(), &mut output)
}

/// Confirms abandoning a node's pool: the user must type the node's name as given.
///
/// # Errors
/// When the terminal can't be read or written.
pub fn confirm_replace(node: &str) -> io::Result<Answer> {
    if !io::stdin().is_terminal() {
        return Ok(Answer::Nobody);
    }
    let mut output = io::stderr();
    write!(output, "The pool of {node} will never serve again. Type {node} to abandon it: ")?;
    typed(node, &mut io::stdin().lock(), &mut output)
}

/// Confirms removing a node: the user must type its name as given.
///
/// # Errors
/// When the terminal can't be read or written.
pub fn confirm_remove(node: &str) -> io::Result<Answer> {
    if !io::stdin().is_terminal() {
        return Ok(Answer::Nobody);
    }
    let mut output = io::stderr();
    write!(output, "Node {node} and its pools will never serve again. Type {node} to remove it: ")?;
    typed(node, &mut io::stdin().lock(), &mut output)
}

/// Confirms taking a volume from its current hosts: the user must type its name.
///
/// # Errors
/// When the terminal can't be read or written.
pub fn confirm_force(volume: &str, holders: &str, host: &str) -> io::Result<Answer> {
    if !io::stdin().is_terminal() {
        return Ok(Answer::Nobody);
    }
    let mut output = io::stderr();
    write!(
        output,
        "Hosts that use volume {volume:?} now ({holders}) lose it at once, with what they had not \
         written yet. Type its name to give it to {host}: "
    )?;
    typed(volume, &mut io::stdin().lock(), &mut output)
}

fn ask(volume: &str, input: &mut dyn BufRead, output: &mut dyn Write) -> io::Result<Answer> {
    write!(
        output,
        "All data of volume {volume:?} will be lost, except what its snapshots and clones hold. \
         Type its name to delete it: "
    )?;
    typed(volume, input, output)
}

fn typed(volume: &str, input: &mut dyn BufRead, output: &mut dyn Write) -> io::Result<Answer> {
    output.flush()?;
    let mut line = String::new();
    input.read_line(&mut line)?;
    Ok(if line.trim() == volume { Answer::Yes } else { Answer::No })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_name_is_a_yes() {
        for (typed, answer) in
            [("db\n", Answer::Yes), ("y\n", Answer::No), ("\n", Answer::No), ("", Answer::No)]
        {
            let mut shown = Vec::new();
            assert_eq!(ask("db", &mut typed.as_bytes(), &mut shown).unwrap(), answer, "{typed:?}");
            assert!(String::from_utf8(shown).unwrap().contains("\"db\""));
        }
    }
}
