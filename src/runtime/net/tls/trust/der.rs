//! DER, the encoding of certificates: elements that follow each other, each with a tag, a length
//! and a content. Only the one encoding that the standard allows is read.

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(super) const UTF8_STRING: u8 = 0x0c;
pub(super) const PRINTABLE_STRING: u8 = 0x13;
pub(super) const T61_STRING: u8 = 0x14;
pub(super) const IA5_STRING: u8 = 0x16;
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// The tag of a field that is known by its number and holds a plain value.
pub(super) const fn field(number: u8) -> u8 {
    0x80 | number
}

/// The tag of a field that is known by its number and holds elements.
pub(super) const fn group(number: u8) -> u8 {
    0xa0 | number
}

/// One element.
#[derive(Clone, Copy, Debug)]
pub(super) struct DerElement<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// With its tag and its length.
    pub(super) whole: &'a [u8],
}

/// Elements that follow each other. Every method gives `None` if the bytes are malformed.
#[derive(Clone, Copy, Debug)]
pub(super) struct DerReader<'a>(pub(super) &'a [u8]);

impl<'a> DerReader<'a> {
    pub(super) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn next(&mut self) -> Option<DerElement<'a>> {
        let &[tag, first, ..] = self.0 else { return None };
        // Tags above 30 take more bytes. Certificates have none.
        if tag & 0x1f == 0x1f {
            return None;
        }
        let (head, length) = match first {
            0..=0x7f => (2, usize::from(first)),
            0x81..=0x84 => {
                let head = 2 + usize::from(first & 0x7f);
                let digits = self.0.get(2..head)?;
                let length = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
                if digits[0] == 0 || length < 0x80 {
                    return None;
                }
                (head, length)
            }
            _ => return None,
        };
        let (whole, rest) = self.0.split_at_checked(head.checked_add(length)?)?;
        self.0 = rest;
        Some(DerElement { tag, content: &whole[head..], whole })
    }

    /// The next element, which has to have this tag.
    pub(super) fn element(&mut self, tag: u8) -> Option<DerElement<'a>> {
        self.next().filter(|element| element.tag == tag)
    }

    /// The content of the next element, which has to have this tag.
    pub(super) fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.element(tag).map(|element| element.content)
    }

    /// The content of the next element if it has this tag. Another element stays for the next call.
    pub(super) fn take_if(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&tag) { self.take(tag).map(Some) } else { Some(None) }
    }
}

/// A truth value.
pub(super) fn boolean(content: &[u8]) -> Option<bool> {
    match content {
        [0] => Some(false),
        [0xff] => Some(true),
        _ => None,
    }
}

/// A number that is not negative. One that is too large for the type is the largest.
pub(super) fn number(content: &[u8]) -> Option<usize> {
    match content {
        [0x80..=0xff, ..] | [] => None,
        [0, 0..0x80, ..] => None,
        digits => Some(digits.iter().fold(0, |sum: usize, digit| {
            sum.checked_mul(256).map_or(usize::MAX, |sum| sum | usize::from(*digit))
        })),
    }
}

/// The bytes of a bit string that has whole bytes.
pub(super) fn whole_bytes(content: &[u8]) -> Option<&[u8]> {
    content.split_first().filter(|(unused, _)| **unused == 0).map(|(_, bytes)| bytes)
}

/// A date, in seconds since 1970.
pub(super) fn date(element: DerElement<'_>) -> Option<i64> {
    let digits = element.content.strip_suffix(b"Z")?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let pair = |at: usize| i64::from((digits[at] - b'0') * 10 + digits[at + 1] - b'0');
    let (year, at) = match (element.tag, digits.len()) {
        // Two digits stand for 1950 to 2049.
        (UTC_TIME, 12) => (if pair(0) < 50 { 2_000 } else { 1_900 } + pair(0), 2),
        (GENERALIZED_TIME, 14) => (pair(0) * 100 + pair(2), 4),
        _ => return None,
    };
    let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|next| pair(at + next));
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days_of_month = match month {
        2 => 28 + i64::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    if !(1..=days_of_month).contains(&day) || hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    Some(((days(year, month, day) * 24 + hour) * 60 + minute) * 60 + second)
}

/// Days since 1970-01-01. Years begin in March here, so that a leap day is the last of its year
/// (Hinnant, "chrono-compatible low-level date algorithms").
fn days(year: i64, month: i64, day: i64) -> i64 {
    let (year, month) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let (era, year_of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    era * 146_097 + year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year - 719_468
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_one_encoding_is_read() {
        let read = |bytes: &[u8]| DerReader(bytes).next().map(|element| element.content.len());
        assert_eq!(read(&[4, 1, 7]), Some(1));
        let long = [[4, 0x81, 0x80].as_slice(), &[0; 128]].concat();
        assert_eq!(read(&long), Some(128));
        let malformed: [&[u8]; 7] = [
            &[],
            &[4],
            &[4, 2, 7],
            &[4, 0x81, 1, 7],
            &[4, 0x82, 0, 1, 7],
            &[4, 0x80, 0, 0],
            &[0x1f, 0x81, 0],
        ];
        for bytes in malformed {
            assert_eq!(read(bytes), None, "{bytes:x?}");
        }
        assert_eq!(number(&[0, 0x80]), Some(128));
        assert_eq!(number(&[0x7f; 12]), Some(usize::MAX));
        for bytes in [&[][..], &[0x80], &[0, 1]] {
            assert_eq!(number(bytes), None, "{bytes:x?}");
        }
    }

    #[test]
    fn dates_are_seconds() {
        let read = |tag, text: &str| date(DerElement { tag, content: text.as_bytes(), whole: &[] });
        for (tag, text, expect) in [
            (UTC_TIME, "700101000000Z", Some(0)),
            (UTC_TIME, "491231235959Z", Some(2_524_607_999)),
            (UTC_TIME, "500101000000Z", Some(-631_152_000)),
            (GENERALIZED_TIME, "20240229120000Z", Some(1_709_208_000)),
            (GENERALIZED_TIME, "99991231235959Z", Some(253_402_300_799)),
            (GENERALIZED_TIME, "20230229120000Z", None),
            (GENERALIZED_TIME, "21000229120000Z", None),
            (UTC_TIME, "701301000000Z", None),
            (UTC_TIME, "700101000060Z", None),
            (UTC_TIME, "7001010000Z", None),
            (UTC_TIME, "700101000000", None),
            (UTC_TIME, "7001x1000000Z", None),
            (INTEGER, "700101000000Z", None),
        ] {
            assert_eq!(read(tag, text), expect, "{text}");
        }
    }
}
