//! Commands, flags, positional arguments and environment variables, as the built programs print them.

use std::path::Path;
use std::process::Command;

use d7y_rig::command::output;

use super::facts::{CHOICE, Facts, check_edits};

const PROGRAMS: [&str; 5] = ["d7y", "d7y-manager", "d7y-peer", "d7y-scheduler", "d7y-snapshotter"];
/// clap indents an item of the help by at most 6 columns, and further lines of its description by more.
const DESCRIPTION_INDENT: &str = "       ";

pub fn describe(programs: &Path) -> Facts {
    let run = |line: &str| {
        let mut words = line.split(' ');
        output(Command::new(programs.join(words.next().unwrap())).args(words).env_clear()).unwrap()
    };
    let mut facts = Facts::default();
    // Only the completions have the hidden commands and flags, such as those of dfget.
    add_completions(&mut facts, &run("d7y completions fish"));
    let mut pending = PROGRAMS.map(String::from).to_vec();
    while let Some(command) = pending.pop() {
        pending.extend(add_help(&mut facts, &command, &run(&format!("{command} -h"))));
    }
    facts
}

/// Adds the facts of one command's short help and returns its subcommands.
fn add_help(facts: &mut Facts, command: &str, help: &str) -> Vec<String> {
    let (mut subcommands, mut positionals, mut heading) = (Vec::new(), 0, "");
    let help = help.replace(&format!("\n{DESCRIPTION_INDENT}"), "  ");
    for line in help.lines().filter(|line| !line.is_empty()) {
        let Some(item) = line.strip_prefix("  ").map(str::trim_start) else {
            heading = line;
            continue;
        };
        let (usage, description) = item.split_once("  ").unwrap_or((item, ""));
        let aliases = listed(description, "alias").chain(listed(description, "aliases"));
        if heading == "Commands:" || heading.ends_with(" commands:") {
            let names = aliases.chain([usage]).filter(|name| *name != "help");
            subcommands.extend(names.map(|name| format!("{command} {name}")));
        } else if usage.starts_with('-') {
            let flags = usage.split([' ', ',', '[', '=', '.']).filter(|word| word.starts_with('-'));
            let flags: Vec<_> = flags.collect();
            for flag in flags.iter().copied().chain(aliases) {
                add_flag(facts, command, flag, usage.contains('<'));
            }
            add_values(facts, command, flags.last().unwrap(), description);
        } else if usage.starts_with(['<', '[']) {
            positionals += 1;
            facts.add(format!("{command} argument {positionals}"), "value");
            add_values(facts, command, &format!("argument {positionals}"), description);
        }
    }
    subcommands.iter().for_each(|subcommand| facts.add(subcommand, "command"));
    subcommands
}

fn add_flag(facts: &mut Facts, command: &str, flag: &str, takes_value: bool) {
    if !matches!(flag, "-h" | "--help") {
        facts.add(format!("{command} {flag}"), if takes_value { "value" } else { "switch" });
    }
}

fn add_values(facts: &mut Facts, command: &str, argument: &str, description: &str) {
    for value in listed(description, "possible values") {
        facts.add(format!("{command} {argument} {value}"), CHOICE);
    }
    for variable in listed(description, "env") {
        facts.add(format!("{command} ${}", variable.trim_end_matches('=')), "variable");
    }
}

/// The items of a note such as `[possible values: a, b]`.
fn listed<'a>(description: &'a str, label: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let list = description.split_once(&format!("[{label}: ")).and_then(|(_, rest)| rest.split_once(']'));
    list.into_iter().flat_map(|(items, _)| items.split(", "))
}

/// Reads lines such as `complete -c d7y -n "__fish_d7y_using_subcommand get" -s o -l output -d 'Help' -r`.
/// They cover two levels of subcommands.
fn add_completions(facts: &mut Facts, script: &str) {
    let prefix = "complete -c d7y -n \"__fish_d7y_using_subcommand ";
    for (condition, rest) in script.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once('"')) {
        let path =
            condition.split("; and not ").next().unwrap().replace("; and __fish_seen_subcommand_from", "");
        let words: Vec<_> = rest.split(" -d '").next().unwrap().split_whitespace().collect();
        let takes_value = words.contains(&"-r") || rest.contains("' -r");
        if !path.split(' ').any(|word| word == "help") {
            facts.add(format!("d7y {path}"), "command");
        }
        for pair in words.windows(2) {
            match pair {
                ["-s", name] => add_flag(facts, &format!("d7y {path}"), &format!("-{name}"), takes_value),
                ["-l", name] => add_flag(facts, &format!("d7y {path}"), &format!("--{name}"), takes_value),
                _ => {}
            }
        }
    }
}

#[test]
fn changes_of_the_help_are_found() {
    let help = "\
Usage: x [OPTIONS] [URL]

Commands:
  task  List tasks [alias: cache]

Arguments:
  [URL]  The source

Options:
  -o, --output <FORM>  The form [env: FORM=] [possible values: text, json]
      --wait
          Wait for the end [aliases: -W, --block]
";
    let describe = |help: &str| {
        let mut facts = Facts::default();
        add_help(&mut facts, "x", help);
        facts
    };
    check_edits(
        help,
        describe,
        &[
            ("Options:\n", "Options:\n      --new  A new flag\n", &[]),
            ("<FORM>  The form", "<FORMAT>  Other words", &[]),
            (" [alias: cache]", "", &["x cache: command removed"]),
            ("  [URL]  The source\n", "", &["x argument 1: value removed"]),
            ("-o, ", "    ", &["x -o: value removed"]),
            ("[env: FORM=]", "", &["x $FORM: variable removed"]),
            ("text, json", "text, yaml", &["x --output json: choice removed"]),
            ("-W, --block", "-W", &["x --block: switch removed"]),
            (
                " <FORM>",
                "",
                &["x --output: changed from value to switch", "x -o: changed from value to switch"],
            ),
        ],
    );
}
