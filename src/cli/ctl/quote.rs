//! Text in quotes as Go reads and writes it, and lines cut into words.

use std::fmt::Write as _;

/// Escapes of one letter.
const LETTERS: [(u8, u8); 10] = [
    (b'a', 7),
    (b'b', 8),
    (b't', b'\t'),
    (b'n', b'\n'),
    (b'v', 11),
    (b'f', 12),
    (b'r', b'\r'),
    (b'\\', b'\\'),
    (b'"', b'"'),
    (b'\'', b'\''),
];

/// Bytes in double quotes, with all escaped that would not show.
pub(in crate::cli) fn quoted(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len() + 2);
    out.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            let letter = LETTERS.iter().find(|(_, byte)| char::from(*byte) == c && c != '\'');
            // Writing into a string cannot fail.
            let _ = match (letter, u32::from(c)) {
                (Some((letter, _)), _) => write!(out, "\\{}", char::from(*letter)),
                (None, code @ (0..0x20 | 0x7f)) => write!(out, "\\x{code:02x}"),
                (None, _) if !c.escape_debug().to_string().starts_with("\\u") => write!(out, "{c}"),
                (None, code @ 0..0x1_0000) => write!(out, "\\u{code:04x}"),
                (None, code) => write!(out, "\\U{code:08x}"),
            };
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out.push('"');
    out
}

/// Reads what stands in double quotes at the head of `text`, and gives the rest too.
pub(super) fn unquoted(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut rest = text.strip_prefix(b"\"")?;
    let mut out = Vec::new();
    loop {
        let (first, tail) = rest.split_first()?;
        rest = tail;
        match first {
            b'"' => return Some((out, rest)),
            b'\\' => rest = escape(rest, &mut out)?,
            byte => out.push(*byte),
        }
    }
}

/// Reads an escape after its backslash.
fn escape<'t>(text: &'t [u8], out: &mut Vec<u8>) -> Option<&'t [u8]> {
    let (first, rest) = text.split_first()?;
    if let Some((_, byte)) = LETTERS.iter().find(|(letter, _)| letter == first) {
        out.push(*byte);
        return Some(rest);
    }
    let (digits, radix, from) = match first {
        b'x' => (2, 16, rest),
        b'u' => (4, 16, rest),
        b'U' => (8, 16, rest),
        b'0'..=b'7' => (3, 8, text),
        _ => return None,
    };
    let (number, rest) = from.split_at_checked(digits)?;
    let number = std::str::from_utf8(number).ok().filter(|text| !text.starts_with('+'))?;
    let number = u32::from_str_radix(number, radix).ok()?;
    if digits < 4 {
        out.push(u8::try_from(number).ok()?);
    } else {
        let c = char::from_u32(number)?;
        out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Some(rest)
}

/// Cuts a line into words: bare ones up to a blank, others in single or double quotes. None if an
/// escape makes no sense.
pub(super) fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.first() {
        let end_of = |is_end: &dyn Fn(&u8) -> bool| rest.iter().skip(1).position(is_end);
        match first {
            b'"' if closes(rest) => {
                let (word, tail) = unquoted(rest)?;
                words.push(word);
                rest = tail;
            }
            b'\'' if end_of(&|byte| *byte == b'\'').is_some() => {
                let end = end_of(&|byte| *byte == b'\'').unwrap_or_default() + 1;
                words.push(rest[1..end].to_vec());
                rest = &rest[end + 1..];
            }
            // A quote that nothing closes is skipped.
            b'"' | b'\'' => rest = &rest[1..],
            byte if byte.is_ascii_whitespace() => rest = &rest[1..],
            _ => {
                let end = end_of(&u8::is_ascii_whitespace).map_or(rest.len(), |end| end + 1);
                words.push(rest[..end].to_vec());
                rest = &rest[end..];
            }
        }
    }
    Some(words)
}

/// Whether the double quote at the head of `text` has its other half.
fn closes(text: &[u8]) -> bool {
    let mut bytes = text.iter().skip(1);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => return true,
            b'\\' => drop(bytes.next()),
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_are_gos() {
        let cases: [(&[u8], &str); 6] = [
            (b"a'b c", r#""a'b c""#),
            (b"\"\\\n\t\x00\x7f", r#""\"\\\n\t\x00\x7f""#),
            (b"\xff\xfe", r#""\xff\xfe""#),
            ("\u{e9}\u{20ac}\u{1f600}".as_bytes(), "\"\u{e9}\u{20ac}\u{1f600}\""),
            ("\u{80}\u{200b}".as_bytes(), r#""\u0080\u200b""#),
            (b"", r#""""#),
        ];
        for (bytes, text) in cases {
            assert_eq!(quoted(bytes), text);
            assert_eq!(unquoted(text.as_bytes()), Some((bytes.to_vec(), &b""[..])), "{text}");
        }
        assert_eq!(
            unquoted(br#""\101\U0001F600" tail"#),
            Some(("A\u{1f600}".into(), &b" tail"[..]))
        );
        for wrong in [r#"a""#, r#""a"#, r#""\q""#, r#""\x1""#, r#""\ud800""#, r#""\400""#, "\"\\"] {
            assert_eq!(unquoted(wrong.as_bytes()), None, "{wrong}");
        }
    }

    #[test]
    fn lines_are_cut_into_words() {
        let cut = |line: &str| -> Option<Vec<String>> {
            let words = words(line.as_bytes())?;
            Some(words.into_iter().map(|word| String::from_utf8(word).expect("text")).collect())
        };
        let cases: [(&str, &[&str]); 7] = [
            ("", &[]),
            ("  put  a b ", &["put", "a", "b"]),
            (r#"put "a b" 'c "d"' "#, &["put", "a b", "c \"d\""]),
            (r#"put "a\nb""c""#, &["put", "a\nb", "c"]),
            // Quotes within a bare word are letters of it.
            (r#"--prefix="x y""#, &["--prefix=\"x", "y\""]),
            ("a 'b", &["a", "b"]),
            ("'' \"\"", &["", ""]),
        ];
        for (line, expect) in cases {
            assert_eq!(cut(line), Some(expect.iter().map(|w| (*w).to_owned()).collect()), "{line}");
        }
        assert_eq!(cut(r#""\q""#), None);
    }
}
