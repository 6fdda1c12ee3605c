//! A YAML document as a tree. It is read as etcd's YAML library reads it: with the booleans of
//! YAML 1.1, underscores in numbers, merge keys, and the last value of a duplicate key.

use std::collections::BTreeMap;
use std::mem;
use std::rc::Rc;
use std::str::Chars;

use yaml_rust2::parser::{Event, Parser, Tag};
use yaml_rust2::scanner::{Marker, ScanError, TScalarStyle};

use super::go;

/// Nesting depth of lists and maps, with aliases expanded.
const DEPTH_MAX: usize = 100;
/// Keys that merges may copy, so that a small file cannot use much memory.
const MERGED_KEYS_MAX: usize = 10_000;

/// A map's keys in the order of their bytes.
pub(super) type Map = BTreeMap<String, Rc<YamlNode>>;

/// A value of the document.
#[derive(Debug)]
pub(super) enum YamlNode {
    /// A single value, and its text as written.
    Scalar(Scalar, String),
    /// Several values.
    List(Vec<Rc<YamlNode>>),
    /// Keys with values.
    Map(Map),
}

/// What a single value is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Scalar {
    /// No value.
    Null,
    /// True or false.
    Bool(bool),
    /// A whole number.
    Int(i128),
    /// A number with a fraction or an exponent.
    Float(f64),
    /// Any other text.
    Text,
}

/// The content of a file.
#[derive(Debug, Default)]
pub(super) struct Document {
    /// The first document; `None` if the file is empty.
    pub(super) root: Option<Rc<YamlNode>>,
    /// Keys that have several values, with the line of each later value.
    pub(super) replaced: Vec<String>,
    /// Whether the file holds more documents, which are ignored.
    pub(super) has_more: bool,
}

/// Decodes a file: UTF-8, or UTF-16 with a byte-order mark.
///
/// # Errors
/// The problem and its line.
pub(super) fn text(bytes: &[u8]) -> Result<String, String> {
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest)?,
        _ => utf8(bytes)?,
    };
    let is_wrong = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r' | '\u{85}');
    match text.find(is_wrong) {
        Some(at) => Err(format!(
            "there is a control character in line {}: save the file as plain UTF-8 text",
            line_of(&text.as_bytes()[..at])
        )),
        None => Ok(text),
    }
}

fn line_of(before: &[u8]) -> usize {
    before.iter().filter(|byte| **byte == b'\n').count() + 1
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let line = line_of(&bytes[..error.valid_up_to()]);
        format!("line {line} is not UTF-8: save the file as UTF-8")
    })?;
    Ok(text.to_owned())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err("the file has the mark of UTF-16 but is not valid: save it as UTF-8".to_owned()),
    }
}

/// Reads the first document of a text.
///
/// # Errors
/// The problem and its line.
pub(super) fn parse(text: &str) -> Result<Document, String> {
    let text: String = text.split_inclusive('\n').map(without_tab).collect();
    let mut reader = DocumentParser {
        text: &text,
        parser: Parser::new_from_str(&text),
        open: Vec::new(),
        anchors: BTreeMap::new(),
        merged_keys: 0,
        out: Document::default(),
    };
    reader.read()?;
    Ok(reader.out)
}

/// Replaces a tab after a key by a space, because the parser refuses it there. A tab has the same
/// meaning in YAML.
fn without_tab(line: &str) -> String {
    let is_even = |text: &str, quote: char| text.matches(quote).count().is_multiple_of(2);
    let is_key = |text: &str| is_even(text, '"') && is_even(text, '\'') && !text.contains('#');
    match line.split_once(":\t") {
        Some((key, value)) if is_key(key) => format!("{key}: {value}"),
        _ => line.to_owned(),
    }
}

/// A list or map that is still being read.
struct Open {
    anchor: usize,
    kind: YamlKind,
    /// Depth of the values in it so far.
    height: usize,
}

/// A complete value and its depth.
#[derive(Clone)]
struct Whole {
    node: Rc<YamlNode>,
    height: usize,
}

enum YamlKind {
    List(Vec<Rc<YamlNode>>),
    Map(BTreeMap<String, MapEntry>, Option<Key>),
}

/// A key that still needs its value.
enum Key {
    Name(String),
    Merge,
}

struct MapEntry {
    value: Rc<YamlNode>,
    /// It was copied by a merge, so replacing it is normal.
    is_merged: bool,
}

struct DocumentParser<'a> {
    text: &'a str,
    parser: Parser<Chars<'a>>,
    open: Vec<Open>,
    anchors: BTreeMap<usize, Whole>,
    merged_keys: usize,
    out: Document,
}

impl DocumentParser<'_> {
    fn read(&mut self) -> Result<(), String> {
        loop {
            let (event, at) = self.parser.next_token().map_err(|error| self.told(&error))?;
            let located = |why: String| format!("line {}: {why}", at.line());
            match event {
                Event::Nothing | Event::StreamStart | Event::DocumentStart => {}
                Event::StreamEnd => return Ok(()),
                Event::DocumentEnd => {
                    // Later documents are ignored, even if they are not valid.
                    let next = self.parser.next_token();
                    self.out.has_more = !matches!(next, Ok((Event::StreamEnd, _)));
                    return Ok(());
                }
                Event::Alias(anchor) => {
                    let whole = self.anchors.get(&anchor).cloned();
                    let whole =
                        whole.ok_or_else(|| located("an anchor contains itself".to_owned()))?;
                    self.put(whole, false, at)?;
                }
                Event::Scalar(text, style, anchor, tag) => {
                    let is_plain = style == TScalarStyle::Plain;
                    let is_tagged = tag.as_ref().is_some_and(|tag| tag.suffix == "merge");
                    let is_merge = text == "<<" && (is_tagged || is_plain && tag.is_none());
                    let scalar = scalar(&text, is_plain, tag.as_ref()).map_err(located)?;
                    let whole = Whole { node: Rc::new(YamlNode::Scalar(scalar, text)), height: 0 };
                    self.keep(anchor, &whole);
                    self.put(whole, is_merge, at)?;
                }
                Event::SequenceStart(anchor, _) => {
                    let kind = YamlKind::List(Vec::new());
                    self.open.push(Open { anchor, kind, height: 0 });
                    self.check_depth(0, at)?;
                }
                Event::MappingStart(anchor, _) => {
                    let kind = YamlKind::Map(BTreeMap::new(), None);
                    self.open.push(Open { anchor, kind, height: 0 });
                    self.check_depth(0, at)?;
                }
                Event::SequenceEnd | Event::MappingEnd => self.end(at)?,
            }
        }
    }

    /// The parser's message, with the cause if that is a character that looks like a space.
    fn told(&self, error: &ScanError) -> String {
        // Often the parser only stops in the next line.
        let last = error.marker().line();
        let is_odd = |text: &str| text.contains(['\u{a0}', '\u{2007}', '\u{202f}', '\u{3000}']);
        let mut lines = self.text.lines().enumerate().take(last).skip(last.saturating_sub(2));
        match lines.find(|(_, text)| is_odd(text)) {
            Some((at, _)) => {
                format!("line {} has a character that only looks like a space: {error}", at + 1)
            }
            None => error.to_string(),
        }
    }

    /// Limits the depth, because values are visited and dropped recursively.
    fn check_depth(&self, height: usize, at: Marker) -> Result<(), String> {
        if self.open.len() + height <= DEPTH_MAX {
            return Ok(());
        }
        let line = at.line();
        Err(format!("line {line}: lists and maps are nested more than {DEPTH_MAX} deep"))
    }

    fn keep(&mut self, anchor: usize, whole: &Whole) {
        if anchor > 0 {
            self.anchors.insert(anchor, whole.clone());
        }
    }

    fn end(&mut self, at: Marker) -> Result<(), String> {
        let Some(Open { anchor, kind, height }) = self.open.pop() else { return Ok(()) };
        let node = Rc::new(match kind {
            YamlKind::List(items) => YamlNode::List(items),
            YamlKind::Map(entries, _) => YamlNode::Map(
                entries.into_iter().map(|(name, entry)| (name, entry.value)).collect(),
            ),
        });
        let whole = Whole { node, height: height + 1 };
        self.keep(anchor, &whole);
        self.put(whole, false, at)
    }

    /// Adds a complete value to the list or map that holds it.
    fn put(&mut self, whole: Whole, is_merge: bool, at: Marker) -> Result<(), String> {
        let Whole { node, height } = whole;
        self.check_depth(height, at)?;
        if let Some(open) = self.open.last_mut() {
            // A merge copies the values in a map, or in a list of maps.
            let copied = match (&open.kind, &*node) {
                (YamlKind::Map(_, Some(Key::Merge)), YamlNode::List(_)) => 2,
                (YamlKind::Map(_, Some(Key::Merge)), _) => 1,
                _ => 0,
            };
            open.height = open.height.max(height.saturating_sub(copied));
        }
        let located = |why: &str| format!("line {}: {why}", at.line());
        match self.open.last_mut().map(|open| &mut open.kind) {
            None => self.out.root = Some(node),
            Some(YamlKind::List(items)) => items.push(node),
            Some(YamlKind::Map(entries, key)) => match mem::take(key) {
                None if is_merge => *key = Some(Key::Merge),
                None => {
                    let name = name(&node)
                        .ok_or_else(|| located("a key must be a text, a number or a boolean"))?;
                    *key = Some(Key::Name(name));
                }
                Some(Key::Name(name)) => {
                    let entry = MapEntry { value: node, is_merged: false };
                    if entries.insert(name.clone(), entry).is_some_and(|old| !old.is_merged) {
                        self.out.replaced.push(format!("{name} (line {})", at.line()));
                    }
                }
                Some(Key::Merge) => {
                    for map in merged(&node).map_err(located)? {
                        self.merged_keys += map.len();
                        if self.merged_keys > MERGED_KEYS_MAX {
                            return Err(located("merges copy too many keys"));
                        }
                        merge(entries, map, at, &mut self.out.replaced);
                    }
                }
            },
        }
        Ok(())
    }
}

/// The maps that a merge copies, in ascending order of precedence.
fn merged(node: &YamlNode) -> Result<Vec<&Map>, &'static str> {
    fn map(node: &YamlNode) -> Result<&Map, &'static str> {
        match node {
            YamlNode::Map(map) => Ok(map),
            _ => Err("a merge takes a map, or a list of maps"),
        }
    }
    match node {
        YamlNode::List(items) => items.iter().rev().map(|item| map(item)).collect(),
        other => Ok(vec![map(other)?]),
    }
}

/// Copies a map's keys. As in etcd, they also replace keys above the merge. If that changes a
/// value, the operator gets a warning.
fn merge(
    entries: &mut BTreeMap<String, MapEntry>,
    map: &Map,
    at: Marker,
    replaced: &mut Vec<String>,
) {
    for (name, value) in map {
        let entry = MapEntry { value: Rc::clone(value), is_merged: true };
        let old = entries.insert(name.clone(), entry);
        if old.is_some_and(|old| !old.is_merged && !is_same(&old.value, value)) {
            replaced.push(format!("{name} (merged in line {})", at.line()));
        }
    }
}

/// Whether two values are the same. Lists and maps are not compared in depth: with aliases that
/// could take forever.
fn is_same(a: &Rc<YamlNode>, b: &Rc<YamlNode>) -> bool {
    match (&**a, &**b) {
        (YamlNode::Scalar(a, a_text), YamlNode::Scalar(b, b_text)) => (a, a_text) == (b, b_text),
        _ => Rc::ptr_eq(a, b),
    }
}

/// A key as text.
fn name(node: &YamlNode) -> Option<String> {
    match node {
        YamlNode::Scalar(Scalar::Bool(value), _) => Some(value.to_string()),
        YamlNode::Scalar(Scalar::Int(value), _) => Some(value.to_string()),
        YamlNode::Scalar(Scalar::Float(_) | Scalar::Text, text) => Some(text.clone()),
        YamlNode::Scalar(Scalar::Null, _) | YamlNode::List(_) | YamlNode::Map(_) => None,
    }
}

/// The type of a single value. The tag decides; without one, quotes make it a text.
fn scalar<'a>(text: &str, is_plain: bool, tag: Option<&'a Tag>) -> Result<Scalar, String> {
    // A tag that YAML does not define makes any value a text.
    let name = |tag: &'a Tag| match &tag.handle[..] {
        "tag:yaml.org,2002:" => &tag.suffix[..],
        _ => "str",
    };
    let tag = tag.map(name);
    let found = resolve(text);
    let is_meant = match (tag, found) {
        (None, _) => return Ok(if is_plain { found } else { Scalar::Text }),
        (Some("str" | "merge"), _) => return Ok(Scalar::Text),
        (Some("float"), Scalar::Int(value)) => return Ok(Scalar::Float(value as f64)),
        (Some("bool"), Scalar::Bool(_))
        | (Some("int"), Scalar::Int(_))
        | (Some("float"), Scalar::Float(_))
        | (Some("null"), Scalar::Null) => true,
        (Some(_), _) => false,
    };
    if is_meant { Ok(found) } else { Err(format!("{text:?} does not fit its tag")) }
}

fn resolve(text: &str) -> Scalar {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Scalar::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return Scalar::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return Scalar::Bool(false);
        }
        _ => {}
    }
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) {
        return Scalar::Text;
    }
    let plain = text.replace('_', "");
    if let Ok(value) = go::parse_int(&plain) {
        return Scalar::Int(value.into());
    }
    if let Ok(value) = go::parse_uint(&plain, u64::MAX) {
        return Scalar::Int(value.into());
    }
    // Rust takes words such as "inf" for numbers, too.
    let is_decimal = |c: char| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-');
    match plain.parse() {
        Ok(value) if plain.chars().all(is_decimal) && f64::is_finite(value) => Scalar::Float(value),
        _ => Scalar::Text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A document in a form like JSON.
    fn shown(node: &YamlNode) -> String {
        match node {
            YamlNode::Scalar(Scalar::Text, text) => format!("{text:?}"),
            YamlNode::Scalar(Scalar::Null, _) => "null".to_owned(),
            YamlNode::Scalar(Scalar::Bool(value), _) => value.to_string(),
            YamlNode::Scalar(Scalar::Int(value), _) => value.to_string(),
            YamlNode::Scalar(Scalar::Float(value), _) => format!("{value:?}"),
            YamlNode::List(items) => {
                let items: Vec<String> = items.iter().map(|item| shown(item)).collect();
                format!("[{}]", items.join(","))
            }
            YamlNode::Map(map) => {
                let all = map.iter().map(|(name, value)| format!("{name}:{}", shown(value)));
                format!("{{{}}}", all.collect::<Vec<_>>().join(","))
            }
        }
    }

    fn read(text: &str) -> String {
        match parse(text) {
            Ok(document) => document.root.map_or_else(|| "empty".to_owned(), |root| shown(&root)),
            Err(why) => why,
        }
    }

    #[test]
    fn values_are_what_go_yaml_takes_them_for() {
        let cases = [
            ("[yes, Off, y, N, true, TRUE, tRue]", "[true,false,true,false,true,true,\"tRue\"]"),
            ("['yes', \"1\", !!str 5, !!int \"7\"]", "[\"yes\",\"1\",\"5\",7]"),
            ("[8e9, 8_000_000_000, 0x10, 010, 0o10, 0b11]", "[8000000000.0,8000000000,16,8,8,3]"),
            ("[+5, -7, .5, 1., -1_0.5, 1e999]", "[5,-7,0.5,1.0,-10.5,\"1e999\"]"),
            (
                "[18446744073709551615, 18446744073709551616]",
                "[18446744073709551615,1.8446744073709552e19]",
            ),
            (
                "[~, null, Null, ~x, .inf, +inf, 1:30, 2001-01-01]",
                "[null,null,null,\"~x\",\".inf\",\"+inf\",\"1:30\",\"2001-01-01\"]",
            ),
            ("", "empty"),
            ("# nothing\n", "empty"),
            ("a:\nb: # no value\n", "{a:null,b:null}"),
            ("{1: a, on: b, 1_0: c}", "{1:\"a\",10:\"c\",true:\"b\"}"),
            ("a:\t1\nb: 'x:\ty'", "{a:1,b:\"x:\\ty\"}"),
            ("[! 5, !x yes]", "[\"5\",\"yes\"]"),
            ("a: http://b:1 # c\r\nb: 'x'\r\n", "{a:\"http://b:1\",b:\"x\"}"),
        ];
        for (text, expect) in cases {
            assert_eq!(read(text), expect, "{text}");
        }
    }

    #[test]
    fn merges_copy_maps_in_the_order_of_the_text() {
        let common = "x: &x {a: 1, b: 2}\ny: &y {b: 3, c: 4}\nz:";
        let cases = [
            (" {<<: *x, b: 9}", "{a:1,b:9}"),
            // The YAML specification says b:9; etcd does this.
            (" {b: 9, <<: *x}", "{a:1,b:2}"),
            (" {<<: [*x, *y]}", "{a:1,b:2,c:4}"),
            (" {<<: *x, <<: *y}", "{a:1,b:3,c:4}"),
            (" {<<: {<<: *y, d: 5}}", "{b:3,c:4,d:5}"),
            (" {'<<': 1}", "{<<:1}"),
            (" {!!merge <<: *x}", "{a:1,b:2}"),
        ];
        for (text, expect) in cases {
            let found = read(&format!("{common}{text}"));
            assert!(found.ends_with(&format!("z:{expect}}}")), "{text}: {found}");
        }
        assert!(read("x: &x 1\nz: {<<: *x}").contains("line 2: a merge takes a map"));
    }

    #[test]
    fn what_is_replaced_is_named() {
        let replaced = |text: &str| parse(text).expect(text).replaced.join(", ");
        assert_eq!(replaced("a: 1\nb: 2\na: 3\n"), "a (line 3)");
        assert_eq!(replaced("x: &x {a: 1}\nz:\n  a: 2\n  <<: *x\n"), "a (merged in line 4)");
        assert_eq!(replaced("x: &x {a: 1}\nz:\n  <<: *x\n  a: 2\n"), "");
        assert!(parse("a: 1\n---\nb: [\n").expect("the first counts").has_more);
        assert!(!parse("---\na: 1\n...\n").expect("one").has_more);
    }

    #[test]
    fn small_texts_do_not_become_large_ones() {
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
        let mut merges = "m0: &m0 {a: 1, b: 2}\n".to_owned();
        for level in 1..60 {
            let before = level - 1;
            let aliases = format!("*a{before}, ").repeat(9);
            bomb.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
            let aliases = format!("*m{before}, ").repeat(99);
            merges.push_str(&format!("m{level}: &m{level} {{<<: [{aliases}]}}\n"));
        }
        assert!(parse(&bomb).is_ok(), "aliases are not copied");
        let mut chain = "a0: &a0 x\n".to_owned();
        for level in 1..30_000 {
            chain.push_str(&format!("a{level}: &a{level} [*a{}]\n", level - 1));
        }
        assert!(read(&chain).contains("deep"));
        let why = parse(&merges).expect_err("merges are");
        assert!(why.contains("too many keys"), "{why}");
        assert!(read("a: &a [*a]").contains("contains itself"));
        for open in ["[", "{a: ", "- "] {
            let why = read(&open.repeat(100_000));
            let is_refused = why.contains("nested") || why.contains("recursion limit");
            assert!(is_refused, "{open} {why:.200}");
        }
    }

    #[test]
    fn files_come_as_editors_save_them() {
        let units = |text: &str| text.encode_utf16().collect::<Vec<u16>>();
        let little: Vec<u8> =
            units("\u{feff}a: \u{e4}").iter().flat_map(|u| u.to_le_bytes()).collect();
        let big: Vec<u8> =
            units("\u{feff}a: \u{e4}").iter().flat_map(|u| u.to_be_bytes()).collect();
        for bytes in [&little[..], &big, "\u{feff}a: \u{e4}".as_bytes(), "a: \u{e4}".as_bytes()] {
            assert_eq!(text(bytes), Ok("a: \u{e4}".to_owned()));
        }
        assert!(text(&little[..5]).expect_err("half a character").contains("UTF-16"));
        assert!(text(b"a: 1\nb: \xe4").expect_err("a code page").contains("line 2 is not UTF-8"));
        let why = parse("a: 1\nb:\u{a0}2\nc: 3\n").expect_err("a space");
        assert!(why.starts_with("line 2 has a character"), "{why}");
        assert!(text(b"a\0:\0 \x001\0").expect_err("no mark").contains("control character"));
    }
}
