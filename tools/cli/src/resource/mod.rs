//! `d7y NOUN VERB`: a command for each operation of the manager's API, made from its OpenAPI document.
//!
//! A path's parameters and a required `name` are the command's words; a query's parameters and a body's fields are its flags.

mod field;
mod show;

use std::collections::HashSet;
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{ArgMatches, Args as _, Command, FromArgMatches};
use d7y_command::output::Form;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::manager::{Api, At, Refused, kubernetes};
use crate::reference::openapi;
use crate::source::typed;
use field::{Field, Part};

/// The nouns that are commands. Their verbs are looked up only when one is used: other commands begin sooner.
const NOUNS: &[(&str, &str)] = &[
    ("application", "Manage the priorities, rate limits and quotas of applications"),
    ("audit", "List the manager's audit log"),
    ("cluster", "Create a cluster's secret, join hosts, and manage clusters"),
    ("host", "List and revoke the hosts that joined with a token"),
    ("job", "List, show, cancel and retry preheat jobs"),
    ("join-token", "Manage the tokens that hosts join with"),
    ("live", "Show the current health and traffic of the clusters"),
    ("oidc-provider", "Manage sign-in through OpenID Connect providers"),
    ("peer", "List connected and offline nodes and seeds"),
    ("registry-credential", "Manage the registry credentials that preheats use"),
    ("role", "Manage roles and their permissions"),
    ("schedule", "Manage scheduled preheats"),
    ("scheduler", "List the connected schedulers"),
    ("seed-peer", "List the connected seeds"),
    ("session", "List and end your console sessions"),
    ("support", "Show the manager's settings, or a support bundle"),
    ("token", "Manage personal access tokens"),
    ("user", "Manage the manager's users"),
];
/// The only noun that Kubernetes' role for preheats may use.
const JOB: &str = "job";
/// Rows of a list that are asked for at once, and in all, unless a page is named.
const PAGE_ROWS: usize = 500;
const MOST_ROWS: usize = 100_000;

#[derive(clap::Args, Debug)]
struct Common {
    /// Output format
    #[arg(short, long, value_enum, default_value = "text")]
    output: Form,
    #[command(flatten)]
    at: At,
}

#[derive(clap::Args, Debug)]
struct WithBody {
    /// YAML or JSON file with all fields, or - for standard input. Flags override its fields
    #[arg(short, long, value_name = "PATH")]
    file: Option<PathBuf>,
}

/// One operation of the document.
#[derive(Clone, Copy)]
pub struct Call {
    noun: &'static str,
    verb: &'static str,
    method: &'static str,
    path: &'static str,
    object: &'static Value,
}

/// `d7y` with these commands beside its own.
pub fn augment(mut d7y: Command) -> Command {
    for (noun, about) in NOUNS {
        if d7y.find_subcommand(noun).is_none() {
            d7y = d7y.subcommand(Command::new(noun).subcommand_required(true).arg_required_else_help(true));
        }
        d7y = d7y.mut_subcommand(noun, |command| command.about(about).defer(with_verbs));
    }
    d7y.mut_subcommands(|command| command.display_order(0))
}

fn with_verbs(command: Command) -> Command {
    let verbs: Vec<_> =
        Call::all().filter(|call| call.noun == command.get_name()).map(Call::command).collect();
    command.subcommands(verbs)
}

impl Call {
    /// The one that a command line means, with its arguments; none for the other commands.
    pub fn meant(matches: &ArgMatches) -> Option<(Self, &ArgMatches)> {
        let (noun, matches) =
            matches.subcommand().filter(|(word, _)| NOUNS.iter().any(|(noun, _)| noun == word))?;
        let (verb, matches) = matches.subcommand()?;
        Some((Self::named(noun, verb)?, matches))
    }

    /// Exit codes: 4 for what is not there, 5 for who may not, 6 for a conflict.
    pub async fn run(self, matches: &ArgMatches) -> Result<ExitCode> {
        let Common { output, at } = Common::from_arg_matches(matches)?;
        let api = if self.noun == JOB {
            at.api_or(&kubernetes::Flags::from_arg_matches(matches)?)
        } else {
            at.api()
        };
        let error = match async { self.ask(&api?, matches).await }.await {
            Ok(answer) => return self.print(&answer, output),
            Err(error) => error,
        };
        let code = match error.downcast_ref().map(|Refused { status, .. }| *status) {
            Some(404) => 4,
            Some(401 | 403) => 5,
            Some(409 | 412) => 6,
            _ => return Err(error),
        };
        eprintln!("d7y: {error:#}");
        Ok(ExitCode::from(code))
    }

    fn print(self, answer: &Value, output: Form) -> Result<ExitCode> {
        match answer {
            // Programs that read it through a pipe expect YAML.
            _ if (self.noun, self.verb) == ("live", "overview") && std::io::stdout().is_terminal() => {
                output.print(answer, &show::overview(answer))?
            }
            Value::Array(gone) if self.method == "delete" && output == Form::Text => {
                show::print_deleted(gone)
            }
            _ => show::print(answer, output, &self.columns())?,
        }
        let has_failed = self.verb == "test" && answer["result"] != "accepted";
        Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }

    fn all() -> impl Iterator<Item = Self> {
        entries(&openapi()["paths"]).flat_map(|(path, methods)| {
            entries(methods).filter_map(move |(method, object)| {
                let (noun, verb) = object["operationId"].as_str()?.split_once('.')?;
                Some(Self { noun, verb, method, path, object })
            })
        })
    }

    fn named(noun: &str, verb: &str) -> Option<Self> {
        Self::all().find(|call| (call.noun, call.verb) == (noun, verb))
    }

    fn command(self) -> Command {
        let command = Command::new(self.verb).args(self.fields().iter().map(Field::arg));
        let command = if self.body().is_null() { command } else { WithBody::augment_args(command) };
        let command = if self.noun == JOB { kubernetes::Flags::augment_args(command) } else { command };
        Common::augment_args(command).about(self.object["summary"].as_str())
    }

    fn body(self) -> &'static Value {
        &self.object["requestBody"]["content"]["application/json"]["schema"]
    }

    fn fields(self) -> Vec<Field> {
        let parameters = self.object["parameters"].as_array().into_iter().flatten();
        let all = parameters.filter_map(Field::of_parameter).chain(Field::of_body(self.body()));
        // The id in the path of a list, and not that of its rows.
        let mut names = HashSet::new();
        all.filter(|field| names.insert(field.name)).collect()
    }

    /// Those of a list: the ones that it names, else the fields of its rows in their order.
    fn columns(self) -> Vec<&'static str> {
        let row = &self.object["responses"]["200"]["content"]["application/json"]["schema"]["items"]["$ref"];
        let row = row.as_str().and_then(|place| openapi().pointer(place.strip_prefix('#')?));
        let names = self.object.get("x-columns").or_else(|| row?.get("required"));
        names.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
    }

    async fn ask(self, api: &Api, matches: &ArgMatches) -> Result<Value> {
        let (mut path, mut query) = (self.path.to_owned(), Vec::new());
        let mut body = (!self.body().is_null()).then(|| file(matches)).transpose()?;
        for field in self.fields() {
            let Some(first) = field.given(matches).next() else { continue };
            match (field.part, &mut body) {
                (Part::Path, _) => {
                    let value = if field.name == "id" { self.id(api, first).await? } else { encoded(first) };
                    path = path.replace(&format!("{{{}}}", field.name), &value);
                }
                (Part::Query, _) => {
                    query.push(format!("{}={}", field.name, encoded(show::in_api(field.name, first))))
                }
                (Part::Body, Some(body)) => body[field.name] = field.value(matches)?,
                (Part::Body, None) => {}
            }
        }
        let is_paged = ["page", "per_page"].map(|name| matches.try_contains_id(name).ok());
        if is_paged == [Some(false); 2] && self.object["responses"]["200"]["headers"].get("Link").is_some() {
            return every_page(api, &path, query).await;
        }
        let body = body.map(|body| body.to_string());
        api.ask(&self.method.to_uppercase(), &format!("{path}?{}", query.join("&")), body).await
    }

    /// A number as it is; anything else is looked for in the second column of the noun's list.
    async fn id(self, api: &Api, given: &str) -> Result<String> {
        if given.parse::<i64>().is_ok() {
            return Ok(given.to_owned());
        }
        let list = Self::named(self.noun, "ls").and_then(|list| Some((list.path, *list.columns().get(1)?)));
        let (path, column) = list.with_context(|| format!("{given:?} is not an id; ids are numbers"))?;
        let found = api.get(&format!("{path}?{column}={}", encoded(given))).await?;
        match found.as_array().map(Vec::as_slice) {
            Some([one]) => Ok(one["id"].to_string()),
            Some([]) => {
                Err(Refused { status: 404, message: format!("there is no {} {given:?}", self.noun) }.into())
            }
            _ => bail!("several entries have the {column} {given:?}; `d7y {} ls` shows their ids", self.noun),
        }
    }
}

async fn every_page(api: &Api, path: &str, mut query: Vec<String>) -> Result<Value> {
    query.push(format!("per_page={PAGE_ROWS}"));
    let mut all = Vec::new();
    for page in 1..=MOST_ROWS / PAGE_ROWS {
        let Value::Array(rows) = api.get(&format!("{path}?{}&page={page}", query.join("&"))).await? else {
            bail!("the manager's response is not a list")
        };
        let is_last = rows.len() < PAGE_ROWS;
        all.extend(rows);
        if is_last {
            return Ok(all.into());
        }
    }
    eprintln!("d7y: these are the first {MOST_ROWS} rows; --page and --per-page give the others");
    Ok(all.into())
}

/// The fields of `--file`, or none.
fn file(matches: &ArgMatches) -> Result<Value> {
    let Some(path) = WithBody::from_arg_matches(matches)?.file else { return Ok(json!({})) };
    // A snippet could show a password.
    let options = serde_saphyr::options! { with_snippet: false };
    let fields: Value = serde_saphyr::from_str_with_options(&typed::text(&path)?, options)
        .with_context(|| format!("{} is not valid YAML or JSON", path.display()))?;
    ensure!(
        fields.is_object(),
        "{} must contain fields, one `name: value` per line; --help lists them",
        path.display()
    );
    Ok(fields)
}

fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

fn entries(object: &'static Value) -> impl Iterator<Item = (&'static str, &'static Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_is_a_command_or_is_for_another_program() {
        let for_programs = ["console", "harbor", "manager", "oapi", "preheat"];
        for Call { noun, verb, .. } in Call::all() {
            let is_command = NOUNS.iter().any(|(known, _)| *known == noun);
            assert_ne!(is_command, for_programs.contains(&noun), "{noun}.{verb}");
        }
        let mut d7y = crate::command();
        d7y.build();
        assert!(NOUNS.iter().all(|(noun, _)| d7y.find_subcommand(noun).unwrap().has_subcommands()));
        d7y.debug_assert();
    }
}
