//! The keys of an archive: a file with one on each line, in hexadecimal. The last one encrypts.

use aws_lc_rs::digest::{SHA256, digest};

use crate::base::secret::Secret;

const KEY_BYTES: usize = 32;
/// The ID in the header of an object that is not encrypted.
pub(super) const NO_KEY: KeyId = [0; 8];

/// The start of the SHA-256 of a key.
pub(super) type KeyId = [u8; 8];

/// What objects are written and read with.
#[derive(Debug, Default)]
pub struct Keys {
    all: Vec<(KeyId, Secret)>,
    /// New objects are not encrypted. Otherwise such objects are refused: anyone could have made
    /// them.
    pub is_plain: bool,
}

impl Keys {
    /// Reads the text of a key file.
    ///
    /// # Errors
    /// What is wrong with it, without its contents.
    pub fn parse(text: &str) -> Result<Keys, String> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let key = |(line, number): (&str, usize)| {
            let digits: Option<Vec<u32>> = line.chars().map(|digit| digit.to_digit(16)).collect();
            let digits = digits.filter(|digits| digits.len() == 2 * KEY_BYTES);
            let digits =
                digits.ok_or(format!("line {number} is no key of 64 hexadecimal digits"))?;
            let key: Vec<u8> =
                digits.chunks(2).map(|pair| (16 * pair[0] + pair[1]) as u8).collect();
            let id = digest(&SHA256, &key).as_ref()[..8].try_into().expect("eight bytes");
            Ok((id, Secret::new(key)))
        };
        let all = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')).map(key);
        Ok(Keys { all: all.collect::<Result<_, String>>()?, is_plain: false })
    }

    /// How many there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The ID of the key for new objects.
    pub(super) fn newest(&self) -> KeyId {
        self.all.last().filter(|_| !self.is_plain).map_or(NO_KEY, |(id, _)| *id)
    }

    /// The key of an object. `None`: it is not encrypted.
    pub(super) fn find(&self, id: KeyId) -> Result<Option<&Secret>, String> {
        match self.all.iter().find(|(known, _)| *known == id) {
            Some((_, key)) => Ok(Some(key)),
            None if id != NO_KEY => Err(format!(
                "it needs the key with the ID {:016x}: name the right file in --key-file",
                u64::from_be_bytes(id)
            )),
            None if self.is_plain => Ok(None),
            None => {
                Err("it is not encrypted: if that is as it should be, add --no-encryption".into())
            }
        }
    }
}
