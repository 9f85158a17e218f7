use std::path::PathBuf;

use clap::Args;

use super::overlay::{Override, Source};

/// The command line that all daemons share.
#[derive(Debug, Clone, Default, Args)]
pub struct DaemonArgs {
    /// YAML configuration file. Without it, the daemon reads no file and uses the defaults
    #[arg(long, value_name = "PATH")]
    pub config: Option<PathBuf>,
    /// Check the configuration, print "ok" or every error, and exit. Without --config, check the daemon's file in /etc/d7y
    #[arg(long)]
    pub check_config: bool,
    /// Print the effective configuration and the source of each value as YAML, and exit. Secrets are masked
    #[arg(long)]
    pub print_config: bool,
    /// Set one key, overriding the file and the environment. Can be repeated
    #[arg(long = "set", value_name = "KEY.PATH=VALUE", value_parser = parse_assignment)]
    pub assignments: Vec<Assignment>,
    /// Log filter, the same as --set log.level=FILTER
    #[arg(long, value_name = "FILTER")]
    pub log_level: Option<String>,
}

/// One `--set key.path=value`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub key: String,
    pub value: String,
}

impl DaemonArgs {
    pub(super) fn overrides(&self) -> Vec<Override<'static>> {
        let set = |Assignment { key, value }: &Assignment| {
            Override::text(key, value, Source::Flag(format!("--set {key}")))
        };
        let level =
            |level: &String| Override::text("log.level", level, Source::Flag("--log-level".to_owned()));
        self.assignments.iter().map(set).chain(self.log_level.as_ref().map(level)).collect()
    }
}

fn parse_assignment(text: &str) -> Result<Assignment, String> {
    let (key, value) = text.split_once('=').ok_or("write it as key.path=value, such as log.level=debug")?;
    if key.is_empty() || key.split('.').any(str::is_empty) {
        return Err(format!("{key:?} is not a key path such as log.level"));
    }
    Ok(Assignment { key: key.to_owned(), value: value.to_owned() })
}
