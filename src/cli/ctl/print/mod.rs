//! Output formats of etcdctl.
//!
//! Invariants:
//! - `simple` and `fields` match etcdctl line by line, because scripts read them.
//! - `json` is what Go's encoder makes of the same answer.
//! - Keys and values are printed unchanged.
//!
//! Tests: in each file.

pub(super) mod fields;
pub(super) mod json;
pub(super) mod simple;
pub(super) mod table;

use prost::{Message, Name};

use super::args::CtlArgs;
use super::{BAD_FEATURE, Ctl, CtlError};
use fields::FieldLines;
use json::Json;

/// How answers are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Format {
    pub(super) kind: OutputFormat,
    /// Keys, values and IDs in hexadecimal.
    pub(super) is_hex: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutputFormat {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

const KINDS: [(&str, OutputFormat); 5] = [
    ("simple", OutputFormat::Simple),
    ("fields", OutputFormat::Fields),
    ("json", OutputFormat::Json),
    ("protobuf", OutputFormat::Protobuf),
    ("table", OutputFormat::Table),
];

impl Format {
    pub(super) fn read(args: &CtlArgs) -> Result<Format, CtlError> {
        let wanted = args.text("write-out");
        let found = KINDS.iter().find(|(name, _)| *name == wanted);
        let unknown = || CtlError::new(BAD_FEATURE, "unsupported output format");
        let (_, kind) = found.ok_or_else(unknown)?;
        Ok(Format { kind: *kind, is_hex: args.is_on("hex") })
    }

    pub(super) fn unsupported(self) -> CtlError {
        let found = KINDS.iter().find(|(_, kind)| *kind == self.kind);
        let name = found.map_or("", |(name, _)| name);
        CtlError::new(BAD_FEATURE, format!("{name} not supported as output format"))
    }
}

/// An answer that can be shown.
pub(super) trait Printable: Message + Name + Sized {
    /// Its fields, line by line.
    fn fields(&self, out: &mut FieldLines);

    /// What Go's client makes of it.
    fn json(&self, _is_hex: bool) -> Json {
        Json::of(self)
    }
}

impl Ctl<'_> {
    /// Shows an answer; `simple` writes the simple form.
    pub(super) fn show(
        &mut self,
        answer: &impl Printable,
        simple: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), CtlError> {
        let mut out = Vec::new();
        match self.format.kind {
            OutputFormat::Simple => simple(&mut out),
            OutputFormat::Json => out = answer.json(self.format.is_hex).line(),
            OutputFormat::Protobuf => out = answer.encode_to_vec(),
            OutputFormat::Fields => {
                let mut fields = FieldLines::new(self.format.is_hex);
                answer.fields(&mut fields);
                out = fields.into_bytes();
            }
            OutputFormat::Table => return Err(self.format.unsupported()),
        }
        self.say(out)
    }
}
