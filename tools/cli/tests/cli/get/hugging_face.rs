//! `d7y get hf://` for a user of `hf`: saved logins, variables, and the forms of a command.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::sync::mpsc;

use super::*;
use crate::program::run;

/// As `hf auth login` writes it.
const STORED: &str = "[oauth-old]\nhf_token = hf_old\nrefresh_token = r1\nexpires_at = 1\n\n\
    [oauth-work]\nhf_token = hf_work\nrefresh_token = r2\nexpires_at = 99999999999\n\n\
    [pasted]\nhf_token = hf_pasted\n";

/// A hub on which `org/model` is public and has one empty file. It refuses all other requests, and the token `hf_old`.
struct Hub {
    place: Place,
    url: String,
    tokens: mpsc::Receiver<String>,
}

impl Hub {
    fn start() -> Self {
        let (listener, (tell, tokens)) = (TcpListener::bind("127.0.0.1:0").unwrap(), mpsc::channel());
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let token =
                    head.iter().find_map(|line| line.split_once(": Bearer")).map_or("none", |it| it.1.trim());
                let (status, body) = match &head[0] {
                    line if token == "hf_old" || !line.contains("/org/model") => (401, ""),
                    line if line.contains("/tree/") => (200, r#"[{"type": "file", "path": "a", "size": 0}]"#),
                    line if line.contains("/api/") => (200, r#"{"sha": "0123abc"}"#),
                    _ => (200, ""),
                };
                tell.send(token.to_owned()).unwrap();
                let headers = "Connection: close\r\nETag: \"1\"\r\nX-Repo-Commit: 0123abc";
                let answer = format!(
                    "HTTP/1.1 {status} X\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
                    body.len()
                );
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        Self { place: Place::new(), url, tokens }
    }

    fn log_in(&self, directory: &str, active: &str) {
        let directory = self.place.path(directory);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("token"), format!("{active}\n")).unwrap();
        fs::write(directory.join("stored_tokens"), STORED).unwrap();
    }

    fn get(&self, variables: &str, words: &str) -> Ended {
        let mut get = command(["get", "--peer", "peer.yaml"].into_iter().chain(words.split(' ')));
        get.current_dir(self.place.path("")).env_clear();
        get.env("HOME", self.place.path("")).env("HF_ENDPOINT", &self.url);
        run(get.envs(variables.split(' ').filter_map(|pair| pair.split_once('='))), "")
    }
}

#[test]
fn token_is_chosen_as_by_hf_and_an_error_names_its_source() {
    let hub = Hub::start();
    hub.log_in(".cache/huggingface", "hf_pasted");
    hub.log_in("old", "hf_old");
    hub.log_in("xdg/huggingface", "hf_work");
    hub.log_in("windows", "\u{feff}hf_pasted\r");
    fs::write(hub.place.path("windows/utf16"), b"\xff\xfeh\0f\0").unwrap();
    for (variables, flags, token, words) in [
        ("", "", "hf_pasted", ".cache/huggingface/token; run `hf auth login`"),
        ("HF_TOKEN=", "", "hf_pasted", ".cache/huggingface/token"),
        ("HF_TOKEN= HF_HOME=empty", "", "none", "no login can be read from empty/token"),
        ("HF_HOME=windows", "", "hf_pasted", "came from windows/token"),
        ("HF_TOKEN_PATH=windows/utf16", "", "none", "valid UTF-8"),
        ("HF_TOKEN=hf_set", "", "hf_set", "came from HF_TOKEN"),
        ("HUGGING_FACE_HUB_TOKEN=hf_set", "", "hf_set", "came from HUGGING_FACE_HUB_TOKEN"),
        ("XDG_CACHE_HOME=xdg", "", "hf_work", "came from xdg/huggingface/token"),
        ("HF_HOME=~/old", "", "none", "old/token has expired; run `hf auth whoami`"),
        ("HF_TOKEN_PATH=old/token HF_PROFILE=work", "", "hf_work", "HF_PROFILE=work in old/stored_tokens"),
        ("HF_PROFILE=work HF_TOKEN=hf_set", "", "hf_work", "came from HF_PROFILE=work"),
        ("HF_PROFILE=work", " --hf-token hf_flag", "hf_flag", "came from --hf-token"),
        ("HF_PROFILE=old", "", "none", "has expired"),
        ("HF_PROFILE=pasted HF_TOKEN=hf_set", "", "none", "no login can be read from HF_PROFILE=pasted"),
        ("HF_PROFILE=work HF_HUB_DISABLE_IMPLICIT_TOKEN=1", "", "none", "IMPLICIT_TOKEN is set"),
        (
            "HF_PROFILE=work HF_ENDPOINT=",
            &format!(" --hf-base-url {}", hub.url),
            "none",
            "only --hf-base-url",
        ),
    ] {
        let ended = hub.get(variables, &format!("hf://org/private{flags}"));
        assert_eq!(
            hub.tokens.try_iter().collect::<BTreeSet<_>>(),
            BTreeSet::from([token.to_owned()]),
            "{variables}"
        );
        ended.fails(1, words);
        assert!(!ended.stderr.contains("hf_"), "a token is shown: {ended:?}");
    }
}

#[test]
fn public_model_loads_with_an_expired_login_and_ignored_variables() {
    let hub = Hub::start();
    hub.log_in("old", "hf_old");
    let ended = hub.get("HF_HOME=old HF_HUB_OFFLINE=1 HF_OIDC_RESOURCE=org/model", "hf://org/model");
    ended.check(0, &["has expired", "HF_HUB_OFFLINE is ignored", "HF_OIDC_RESOURCE is ignored"]);
    assert!(hub.place.path("model/a").exists());
    assert_eq!(fs::read_to_string(hub.place.path("old/stored_tokens")).unwrap(), STORED);
}

#[test]
fn directory_is_named_without_the_revision() {
    let hub = Hub::start();
    for revision in ["main", "refs/pr/1", "v1/"] {
        hub.get("", &format!("hf://org/model@{revision}")).check(0, &[]);
        fs::remove_file(hub.place.path("model/a")).unwrap();
    }
}

#[test]
fn file_names_and_buckets_get_advice() {
    let hub = Hub::start();
    hub.get("", "hf://org/model config.json").fails(2, "use --include 'config.json'");
    hub.get("", "hf://buckets/org/name").fails(1, "use `hf buckets sync`");
    assert_eq!(hub.tokens.try_iter().count(), 0);
}
