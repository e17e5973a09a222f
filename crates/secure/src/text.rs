//! Decodes a file of text that a person has saved, and that may hold a secret.

use zeroize::Zeroizing;

/// UTF-8, or UTF-16 as Windows saves it. Invalid bytes become the replacement character.
pub fn decode_text(bytes: &[u8]) -> Zeroizing<String> {
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = char::decode_utf16(rest.as_chunks().0.iter().copied().map(unit));
        // With room for all of ASCII text, so that growing leaves no copy of a key behind.
        let mut text = String::with_capacity(rest.len());
        text.extend(units.map(|decoded| decoded.unwrap_or(char::REPLACEMENT_CHARACTER)));
        text
    };
    Zeroizing::new(match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_may_come_from_windows() {
        for bytes in [
            &b"a\xc3\xa4"[..],
            b"\xef\xbb\xbfa\xc3\xa4",
            b"\xff\xfea\0\xe4\0",
            b"\xfe\xff\0a\0\xe4",
        ] {
            assert_eq!(*decode_text(bytes), "aä");
        }
    }
}
