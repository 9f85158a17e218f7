//! Builds JSON values from YAML. The parser is a port of libyaml, as is kubectl's, and both accept more than the standard does.
//!
//! Every scalar but null becomes a string, so that a label's value keeps its spelling.

use std::collections::HashMap;

use anyhow::{Context, Result, anyhow, bail, ensure};
use libyaml_safer::{EventData, Parser, ScalarStyle};
use serde_json::{Map, Value};

/// The schemas of large CustomResourceDefinitions are about 40 levels deep. The JSON parser has its own limit of 128.
const MAX_DEPTH: usize = 100;
/// Of the values in memory, including those that aliases repeat. A few nested aliases could otherwise fill the memory.
const MAX_BYTES: usize = 256 << 20;
/// The memory of one key or value, apart from its text.
const NODE_BYTES: usize = 128;

struct Loader<'a> {
    parser: Parser<&'a [u8]>,
    lines_before: u64,
    /// Of the last event.
    line: u64,
    /// Each with its bytes, and the depth that it adds.
    anchors: HashMap<String, (Value, usize, usize)>,
    bytes: usize,
    deepest: usize,
}

/// An error never quotes the text, which may be that of a Secret.
pub fn documents(text: &str, lines_before: usize) -> Result<Vec<Value>> {
    let (mut parser, lines_before, mut documents) = (Parser::new(), lines_before as u64, Vec::new());
    parser.set_input(text.as_bytes());
    let mut loader = Loader { parser, lines_before, line: 0, anchors: HashMap::new(), bytes: 0, deepest: 0 };
    while let Some(document) = loader.value(0)? {
        documents.extend(Some(document).filter(|document| !document.is_null()));
    }
    Ok(documents)
}

impl Loader<'_> {
    /// Returns None at the end of a collection, or of the text.
    fn value(&mut self, depth: usize) -> Result<Option<Value>> {
        let (event, before) = (self.event()?, self.bytes);
        let deepest = std::mem::replace(&mut self.deepest, depth);
        self.grow(NODE_BYTES, depth)?;
        let (anchor, value) = match event {
            EventData::Scalar { anchor, value, style, .. } => {
                self.grow(value.len(), depth)?;
                let is_null =
                    style == ScalarStyle::Plain && ["", "~", "null", "Null", "NULL"].contains(&&*value);
                (anchor, if is_null { Value::Null } else { value.into() })
            }
            EventData::SequenceStart { anchor, .. } => {
                (anchor, std::iter::from_fn(|| self.value(depth + 1).transpose()).collect::<Result<_>>()?)
            }
            EventData::MappingStart { anchor, .. } => (anchor, self.fields(depth + 1)?.into()),
            EventData::Alias { anchor } => {
                let (_, bytes, levels) = *self.anchors.get(&anchor).context("an alias has no anchor")?;
                self.grow(bytes, depth + levels)?;
                (None, self.anchors[&anchor].0.clone())
            }
            _ => {
                self.deepest = deepest;
                return Ok(None);
            }
        };
        if let Some(anchor) = anchor {
            let bytes = self.bytes - before;
            self.grow(bytes, depth)?;
            self.anchors.insert(anchor, (value.clone(), bytes, self.deepest - depth));
        }
        self.deepest = self.deepest.max(deepest);
        Ok(Some(value))
    }

    /// Charts often repeat a key, and the last one counts. In kubectl, a merge also replaces the keys before it.
    fn fields(&mut self, depth: usize) -> Result<Map<String, Value>> {
        let mut fields = Map::new();
        while let Some(key) = self.value(depth)? {
            match (key, self.value(depth)?.unwrap_or_default()) {
                (key, merged) if key == "<<" => {
                    let all = merged.as_array().map_or(std::slice::from_ref(&merged), Vec::as_slice);
                    fields.extend(all.iter().rev().filter_map(Value::as_object).flat_map(Map::clone));
                }
                (Value::Array(_) | Value::Object(_), _) => {
                    bail!("a key in line {} is not a string", self.line)
                }
                (key, value) => drop(fields.insert(key.as_str().unwrap_or_default().to_owned(), value)),
            }
        }
        Ok(fields)
    }

    fn event(&mut self) -> Result<EventData> {
        loop {
            let event = self.parser.parse().map_err(|error| match error.problem_mark() {
                Some(at) => anyhow!("{} in line {}", error.problem(), self.lines_before + at.line + 1),
                None => anyhow!("{}", error.problem()),
            })?;
            self.line = self.lines_before + event.start_mark.line + 1;
            match event.data {
                EventData::StreamStart { .. }
                | EventData::DocumentStart { .. }
                | EventData::DocumentEnd { .. } => {}
                data => return Ok(data),
            }
        }
    }

    fn grow(&mut self, bytes: usize, depth: usize) -> Result<()> {
        (self.bytes, self.deepest) = (self.bytes + bytes, self.deepest.max(depth));
        ensure!(depth <= MAX_DEPTH, "it has more than {MAX_DEPTH} levels");
        ensure!(self.bytes <= MAX_BYTES, "it needs more than {} MiB of memory", MAX_BYTES >> 20);
        Ok(())
    }
}
