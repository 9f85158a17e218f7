//! A parameter or a field of a request, as an argument of its command.

use std::path::Path;

use anyhow::{Context, Result};
use clap::{Arg, ArgAction, ArgMatches};
use d7y_chassis::config::secret_in;
use serde_json::Value;

use crate::source::typed;

pub struct Field {
    pub name: &'static str,
    pub part: Part,
    schema: &'static Value,
    help: &'static str,
    is_required: bool,
}

/// The part of the request that a field is in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Path,
    Query,
    Body,
}

impl Field {
    /// None for a header.
    pub fn of_parameter(parameter: &'static Value) -> Option<Self> {
        let (name, schema) = (parameter["name"].as_str()?, &parameter["schema"]);
        let (part, help) = match parameter["in"].as_str()? {
            "path" if name == "id" => (Part::Path, "Id, or name if the resource has one"),
            "path" => (Part::Path, ""),
            "query" => (Part::Query, parameter["description"].as_str().unwrap_or_default()),
            _ => return None,
        };
        Some(Self { name, part, schema, help, is_required: parameter["required"] == true })
    }

    pub fn of_body(body: &'static Value) -> impl Iterator<Item = Self> {
        // Deprecated fields exist only for Dragonfly's clients.
        let fields = super::entries(&body["properties"]).filter(|(_, schema)| schema["deprecated"] != true);
        fields.map(|(name, schema)| Self {
            name,
            part: Part::Body,
            schema,
            help: schema["description"].as_str().unwrap_or_default(),
            is_required: body["required"].as_array().is_some_and(|names| names.iter().any(|one| one == name)),
        })
    }

    pub fn arg(&self) -> Arg {
        let (flag, help) = (self.name.replace('_', "-"), self.help.replace('\n', " "));
        let (flag, value, help) = match kind(self.schema) {
            "secret" => (
                format!("{flag}-file"),
                "PATH",
                format!("Read from this file, or - for standard input. {help}"),
            ),
            "object" => {
                (flag, "KEY=VALUE", format!("{help} Can be repeated, or given once as {{key: value}}."))
            }
            "array" => (flag, "VALUE", format!("{help} Can be repeated, or given once as [a, b].")),
            "boolean" => (flag, "true|false", help),
            "integer" => (flag, "NUMBER", help),
            _ => (flag, "TEXT", help),
        };
        let arg = Arg::new(self.name).help(help.trim().trim_end_matches('.').to_owned());
        let arg = match (self.part, self.is_required) {
            (Part::Body, true) => arg.required_unless_present("file"),
            (_, is_required) => arg.required(is_required),
        };
        if self.part == Part::Path || (self.part, self.name, self.is_required) == (Part::Body, "name", true) {
            return arg.value_name(&*self.name.to_uppercase().leak());
        }
        let action =
            if matches!(kind(self.schema), "array" | "object") { ArgAction::Append } else { ArgAction::Set };
        // A hyphen begins a descending order.
        arg.long(&*flag.leak()).value_name(value).action(action).allow_hyphen_values(true)
    }

    pub fn given<'a>(&self, matches: &'a ArgMatches) -> impl Iterator<Item = &'a str> + use<'a> {
        matches.get_many::<String>(self.name).into_iter().flatten().map(String::as_str)
    }

    /// All that was given for it, in JSON.
    pub fn value(&self, matches: &ArgMatches) -> Result<Value> {
        let all = self.given(matches).try_fold(Value::Null, |so_far, text| with(so_far, text, self.schema));
        all.with_context(|| format!("--{}", self.name.replace('_', "-")))
    }
}

/// JSON Schema's type beside null, or `secret`.
fn kind(schema: &Value) -> &str {
    let schema = schema["anyOf"].get(0).unwrap_or(schema);
    match schema["format"].as_str() {
        Some("secret") => "secret",
        _ => schema["type"].get(0).unwrap_or(&schema["type"]).as_str().unwrap_or("string"),
    }
}

/// A value after one more argument for it.
fn with(mut so_far: Value, text: &str, schema: &Value) -> Result<Value> {
    let yaml = || serde_saphyr::from_str(text).with_context(|| format!("{text:?} is not valid YAML"));
    match kind(schema) {
        "string" => Ok(text.into()),
        "secret" => Ok(secret_in(&typed::text(Path::new(text))?).unwrap_or_default().into()),
        "array" | "object" if text.starts_with(['[', '{']) || text == "null" => yaml(),
        "array" => {
            let before = so_far.as_array().into_iter().flatten().cloned();
            Ok(before.chain([with(Value::Null, text, &schema["items"])?]).collect())
        }
        "object" => {
            let (key, text) = text.split_once('=').with_context(|| format!("{text:?} is not KEY=VALUE"))?;
            let mut fields = so_far.as_object_mut().map(std::mem::take).unwrap_or_default();
            let value = match schema["properties"].get(key) {
                Some(schema) => with(fields.remove(key).unwrap_or_default(), text, schema)?,
                None if text.is_empty() => Value::Null,
                None => text.into(),
            };
            fields.insert(key.to_owned(), value);
            Ok(fields.into())
        }
        _ => yaml(),
    }
}
