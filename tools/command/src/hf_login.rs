//! Reads the logins that `hf auth login` saves, and `hf`'s switches.
//!
//! Only `hf` refreshes a login. The hub may replace the refresh token when it is used, so a refresh that is interrupted, or that
//! cannot write the files, would end the user's login.

use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// A token with its source and how to renew it, or why there is no token.
pub type Login = Result<(String, String), String>;

/// The login of a profile, or else the active one. Warns if a login was meant but cannot be used.
pub fn saved(profile: Option<&str>, warnings: &mut Vec<String>) -> Login {
    let active = token_path().ok_or("neither HF_HOME nor HOME is set")?;
    let stored = active.with_file_name("stored_tokens");
    let text = format!("\n{}", read(&stored).unwrap_or_default());
    let section = |profile| text.split("\n[").find(|it| it.starts_with(&format!("oauth-{profile}]")));
    let (place, token) = match profile {
        Some(name) => (
            format!("HF_PROFILE={name} in {}", stored.display()),
            section(name).and_then(|it| field(it, "hf_token")).map(str::to_owned),
        ),
        None => {
            let place = active.display().to_string();
            let token =
                read(&active).map_err(|error| format!("no login can be read from {place}: {error}"))?;
            (place, Some(token))
        }
    };
    let why = match token.filter(|token| !token.is_empty()) {
        // The hub refuses an expired token even for a public repository.
        Some(token) if has_expired(&text, &token) => {
            format!("the login from {place} has expired; run `hf auth whoami` to refresh it")
        }
        Some(token) => return Ok((token, format!("{place}; run `hf auth login` to replace it"))),
        None if profile.is_none() => return Err(format!("no login can be read from {place}")),
        None => format!(
            "no login can be read from {place}; a profile is a login that `hf auth list` shows as oauth-NAME"
        ),
    };
    warnings.push(format!("sending no token: {why}"));
    Err(why)
}

/// A warning for each variable that would change what `hf` does, and that d7y does not follow.
pub fn ignored_variables() -> Vec<String> {
    let offline = ["HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE"].into_iter().filter(|name| is_on(name));
    let oidc = variable("HF_OIDC_RESOURCE").map(|_| "HF_OIDC_RESOURCE");
    offline.chain(oidc).map(|name| format!("{name} is ignored")).collect()
}

pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.trim().is_empty())
}

pub fn is_on(name: &str) -> bool {
    variable(name).is_some_and(|it| ["1", "on", "yes", "true"].contains(&it.to_ascii_lowercase().as_str()))
}

fn read(path: &Path) -> io::Result<String> {
    Ok(std::fs::read_to_string(path)?.trim_start_matches('\u{feff}').trim().to_owned())
}

fn token_path() -> Option<PathBuf> {
    let places = [
        ("HF_TOKEN_PATH", ""),
        ("HF_HOME", "/token"),
        ("XDG_CACHE_HOME", "/huggingface/token"),
        ("HOME", "/.cache/huggingface/token"),
    ];
    let path = places.iter().find_map(|(variable, rest)| Some(std::env::var(variable).ok()? + rest))?;
    let Some(rest) = path.strip_prefix("~/") else { return Some(path.into()) };
    Some(PathBuf::from(std::env::var_os("HOME")?).join(rest))
}

/// `stored` is an INI file with a section for each login.
fn has_expired(stored: &str, token: &str) -> bool {
    let section = stored.split("\n[").find(|section| field(section, "hf_token") == Some(token));
    let expiry = section.and_then(|section| field(section, "expires_at")?.parse::<u64>().ok());
    expiry.is_some_and(|at| SystemTime::UNIX_EPOCH.elapsed().is_ok_and(|now| at <= now.as_secs()))
}

fn field<'a>(section: &'a str, key: &str) -> Option<&'a str> {
    section.lines().find_map(|line| Some(line.strip_prefix(key)?.trim_start().strip_prefix('=')?.trim()))
}
