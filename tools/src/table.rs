//! Tables and field lists as text.

/// Columns padded to their widest cell, two spaces between them; no line ends in a space.
pub fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    some_columns(header, rows, |_| true)
}

/// The same, with only the columns whose headers are chosen.
pub fn some_columns<const N: usize>(
    header: [&str; N],
    rows: &[[String; N]],
    is_shown: impl Fn(&str) -> bool,
) -> String {
    let shown = |row: &[String; N]| {
        Vec::from_iter(
            row.iter()
                .zip(header)
                .filter(|(_, name)| is_shown(name))
                .map(|(cell, _)| printable(cell)),
        )
    };
    let lines = Vec::from_iter([&header.map(str::to_owned)].into_iter().chain(rows).map(shown));
    let widest = |column: usize| lines.iter().map(|cells| width(&cells[column])).max().unwrap_or(0);
    let widths = Vec::from_iter((0..lines[0].len()).map(widest));
    lines.iter().map(|cells| line(cells, &widths)).collect()
}

/// One `name: value` per line, the values in one column.
pub fn fields(fields: &[(&str, String)]) -> String {
    let widest = fields.iter().map(|(name, _)| width(name)).max().unwrap_or(0);
    let mut text = String::new();
    for (name, value) in fields {
        let padding = " ".repeat(widest - width(name));
        let row = format!("{name}:{padding} {}", printable(value));
        text.push_str(row.trim_end());
        text.push('\n');
    }
    text
}

fn line(cells: &[String], widths: &[usize]) -> String {
    let mut text = String::new();
    for (cell, widest) in cells.iter().zip(widths) {
        text.push_str(cell);
        text.push_str(&" ".repeat(widest - width(cell) + 2));
    }
    text.truncate(text.trim_end().len());
    text.push('\n');
    text
}

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Masks control characters, so that text from the network cannot control the terminal.
pub fn printable(text: &str) -> String {
    // Line separators, and marks that are invisible or turn the direction of writing.
    let is_hidden = |c| {
        matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
            || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
    };
    let mut shown = String::new();
    for c in text.chars() {
        match c {
            _ if c.is_control() => shown.push('?'),
            _ if is_hidden(c) => shown.extend(c.escape_unicode()),
            _ => shown.push(c),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = [["a".to_owned(), "1 GiB".to_owned()], ["longer".to_owned(), String::new()]];
        assert_eq!(table(["NAME", "SIZE"], &rows), "NAME    SIZE\na       1 GiB\nlonger\n");
        assert_eq!(table(["NAME"], &[]), "NAME\n");
    }

    #[test]
    fn control_characters_are_not_printed() {
        assert_eq!(fields(&[("name", "a\x1b[2Jb\n".to_owned())]), "name: a?[2Jb?\n");
        assert_eq!(printable("ä\u{202e}b\u{2066}"), r"ä\u{202e}b\u{2066}");
    }
}
