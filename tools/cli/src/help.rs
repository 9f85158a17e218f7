//! The layout of `d7y --help`, and the examples of the common commands.

use std::fmt::Write;

use clap::Command;
use d7y_sources::args::STORAGE_HEADING;

/// Commands by task, the common ones first. A command that is not named here is listed under [`OTHER`].
const GROUPS: &[(&str, &str)] = &[
    ("Common", "status why preheat get mount doctor login logout"),
    ("Installation", "setup uninstall node cluster containerd warm-up"),
    ("Image and cache", "image task"),
    ("Integration", "mirror docker podman crio proxy dfdaemon"),
    (
        "Cluster",
        "live peer seed-peer scheduler host join-token job schedule application registry-credential support",
    ),
    ("User and access", "user role token session oidc-provider audit"),
];
const OTHER: &str = "Other";

/// The flags of `d7y get` by heading. The first ten have the heading of `--help` itself.
const GET_FLAGS: &[(Option<&str>, &str)] = &[
    (None, "output include exclude dry_run recursive input_file digest header jobs timeout"),
    (Some("More options"), "checksums checksum max_files rate no_cache no_progress"),
    (Some("The node's peer"), "peer priority tag application filter_query transfer_from_peer"),
    (Some("Hugging Face"), "hf_token hf_revision hf_base_url local_dir"),
    (Some("ModelScope and OpenCSG"), "ms_token ms_revision ms_base_url csg_token csg_revision csg_base_url"),
    (
        Some(STORAGE_HEADING),
        "endpoint region access_key_id access_key_secret session_token credential_path _acl",
    ),
    (Some("HDFS"), "hdfs_user hdfs_delegation_token"),
    (Some("For users of Dragonfly's dfget"), "socket disable_back_to_source"),
];

/// Each line is a command and its purpose, separated by `  # `. A test parses every command.
const EXAMPLES: &[(&str, &str)] = &[
    (
        "status",
        "d7y status  # images, downloads, cache and recent errors\nd7y status --watch  # refresh every 2 seconds",
    ),
    (
        "why",
        "d7y why  # the last container that started on this node\n\
         d7y why web  # by container name, pod name or container id\n\
         d7y why registry.example/app:1.2 --all  # every start of this image",
    ),
    (
        "preheat",
        "d7y preheat registry.example/app:1.2 --scope all-peers  # on every connected node and seed\n\
         d7y preheat -f - --min-share 95%  # gate a rollout on the output of `helm template`\n\
         d7y preheat registry.example/trainer:3 --selector gpu=true  # only on nodes with this label\n\
         d7y preheat hf://org/model --count 8  # a model on eight nodes\n\
         d7y preheat stat  # what was preheated, and which peers have it now\n\
         d7y preheat rm registry.example/app:1.1  # remove it from all peers",
    ),
    (
        "get",
        "d7y get hf://org/model  # a Hugging Face model, into ./model\n\
         d7y get https://files.example/model.bin  # one file\n\
         d7y get hf://org/model --include '*.safetensors' -o weights  # some files of a model\n\
         d7y get s3://bucket/models/llama/ -o llama  # all objects below a prefix",
    ),
    ("mount", "d7y mount hf://org/model /models/m  # files are downloaded when they are read"),
    ("doctor", "d7y doctor  # run it as root to include the checks that mount"),
    (
        "login",
        "d7y login  # on the manager's host\n\
         d7y login manager.example --ca-file ca.pem  # elsewhere; `d7y cluster authority` on the manager prints ca.pem\n\
         d7y login manager.example --username ann --scope all  # for all commands, not only preheats",
    ),
    (
        "setup",
        "d7y setup manager scheduler seed --manager first.example  # the first host\n\
         d7y setup node --manager first.example --token TOKEN  # each node; `d7y cluster join-token` prints a token",
    ),
    ("image", "d7y image status registry.example/app:1.2  # how much of each layer is on this node"),
    ("task", "d7y task ls  # the layers and files in this node's cache"),
    ("peer", "d7y peer ls  # connected nodes and seeds\nd7y peer offline  # the others, and since when"),
];

/// Lists the subcommands in groups. clap itself can only list them under one heading.
pub fn grouped(d7y: Command) -> Command {
    let mut rest: Vec<_> = d7y.get_subcommands().filter(|command| !command.is_hide_set()).collect();
    let width = rest.iter().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut groups = Vec::new();
    for (heading, names) in GROUPS {
        let take = |name: &str| {
            let place = rest.iter().position(|command| command.get_name() == name)?;
            Some(rest.remove(place))
        };
        groups.push((*heading, names.split(' ').filter_map(take).collect::<Vec<_>>()));
    }
    groups.push((OTHER, rest));
    let (style, mut list) = (*d7y.get_styles().get_header(), String::new());
    for (heading, commands) in groups.iter().filter(|(_, commands)| !commands.is_empty()) {
        let _ = writeln!(list, "{style}{heading} commands:{style:#}");
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let aliases: String =
                command.get_visible_aliases().flat_map(|alias| [" [alias: ", alias, "]"]).collect();
            let _ = writeln!(list, "  {:<width$}  {about}{aliases}", command.get_name());
        }
        list.push('\n');
    }
    d7y.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}{style}Options:{style:#}\n{{options}}\n\n\
         Run `d7y COMMAND --help` for a command's options and examples."
    ))
}

/// Adds the examples to a command that has no closing text of its own.
pub fn with_examples(command: Command) -> Command {
    let examples = EXAMPLES.iter().find(|(name, _)| *name == command.get_name());
    let Some((_, examples)) = examples.filter(|_| command.get_after_help().is_none()) else { return command };
    let style = *command.get_styles().get_header();
    let mut text = format!("{style}Examples:{style:#}");
    for (line, purpose) in examples.lines().filter_map(|line| line.split_once("  # ")) {
        let _ = write!(text, "\n  # {purpose}\n  {line}");
    }
    let command = command.after_help(text);
    if command.get_name() == "get" { with_headings(command) } else { command }
}

/// Lays out `d7y get --help`: the examples, and then the flags by heading.
fn with_headings(mut get: Command) -> Command {
    let flags = GET_FLAGS.iter().flat_map(|(heading, ids)| ids.split(' ').map(|id| (*heading, id)));
    for (place, (heading, id)) in flags.enumerate() {
        get = get.mut_arg(id, |flag| flag.help_heading(heading).display_order(place));
    }
    get.help_template("{about}\n\n{usage-heading} {usage}{after-help}\n\n{all-args}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_is_a_valid_command() {
        for line in EXAMPLES.iter().flat_map(|(_, examples)| examples.lines()) {
            let words = line.split_once("  # ").unwrap().0.split(' ').map(|word| word.trim_matches('\''));
            crate::command().try_get_matches_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn get_begins_with_examples_and_ten_flags() {
        let help = crate::command().find_subcommand_mut("get").unwrap().render_long_help().to_string();
        let (before, flags) = help.split_once("\nOptions:\n").unwrap();
        let first = flags.split_once("\nMore options:").unwrap().0.lines().map(str::trim_start);
        let first = first
            .filter(|line| line.starts_with('-') && !line.starts_with("-h,") && !line.starts_with("-V,"));
        assert!(before.contains("Examples:") && first.count() == 10, "{help}");
    }

    #[test]
    fn every_command_is_listed_once_and_a_new_one_under_other() {
        let mut d7y = grouped(crate::command().subcommand(Command::new("brand-new").about("Do more")));
        let names: Vec<_> =
            d7y.get_subcommands().filter(|it| !it.is_hide_set()).map(|it| it.get_name().to_owned()).collect();
        let help = d7y.render_help().to_string();
        for name in names {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in\n{help}");
        }
        assert!(help.contains("Common commands:\n  status ") && help.contains("[alias: cache]"), "{help}");
        assert!(help.split_once("Other commands:").unwrap().1.contains("brand-new"), "{help}");
    }
}
