//! `d7y NOUN VERB` against a manager, a scheduler and a node in this process.

use std::process::Command;

use serde_json::{Value, json};

use crate::preheat::{Site, post};
use crate::program::{Ended, d7y, d7y_with};

struct Shell {
    site: Site,
    token: String,
}

impl Shell {
    async fn with(scopes: &str) -> Self {
        let site = Site::start().await;
        let made =
            post(site.rest, "personal-access-tokens", &format!(r#"{{"name":"a","scopes":{scopes}}}"#)).await;
        Self { token: made["token"].as_str().unwrap().to_owned(), site }
    }

    fn run(&self, line: &str) -> Ended {
        let manager = self.site.rest.to_string();
        let variables = [("D7Y_MANAGER", &*manager), ("D7Y_TOKEN", &self.token)];
        d7y_with(&variables, line.split(' '))
    }

    fn text(&self, line: &str) -> String {
        let ended = self.run(line);
        assert_eq!(ended.code, Some(0), "{line}: {ended:?}");
        ended.stdout
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{line} -o json"))).unwrap()
    }

    fn file(&self, text: &str) -> String {
        let path = self.site.directory.path().join("given");
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_made_set_explained_and_deleted() {
    let shell = Shell::with("[]").await;
    let made = shell
        .json("cluster create east --scopes cidrs=10.1.0.0/16 --scopes cidrs=10.2.0.0/16 --scopes idc=7");
    assert_eq!(made["scopes"]["cidrs"], json!(["10.1.0.0/16", "10.2.0.0/16"]));
    let file = shell.file("bio: \"a\\e[2Jb\"\npreheats: true\npeer_cluster_config: {log.level: debug}");
    shell.text(&format!("cluster set east -f {file} --preheats false --warm-up app:1"));
    let set =
        shell.json("cluster set 2 --peer-cluster-config store.limit=9GiB --peer-cluster-config log.level=");
    assert_eq!(set["peer_cluster_config"], json!({ "store.limit": "9GiB" }));
    let list = shell.text("cluster ls --sort -name");
    let lines: Vec<Vec<_>> = list.lines().map(|line| line.split_whitespace().take(7).collect()).collect();
    assert_eq!(lines[0], ["ID", "NAME", "IS_DEFAULT", "PREHEATS", "SCHEDULE", "DESCRIPTION", "CREATED_AT"]);
    assert_eq!(lines[1], ["2", "east", "false", "false", "true", "a", "[2Jb"]);
    assert!(shell.text("cluster get east -o yaml").contains("\nname: east\n"));
    assert_eq!(
        shell.text("cluster explain --ip 10.2.0.9 --hostname web-1 --idc 7"),
        "CLUSTER  CIDR  HOSTNAME  IDC   LOCATION  DEFAULT  SUM   CHOSEN\n\
         east     0.3   0.0       0.25  0.0       0.0      0.55  true\n\
         default  0.0   0.0       0.0   0.0       0.01     0.01  false\n"
    );
    for (line, code, said) in [
        ("cluster create east", 6, "already in use"),
        ("cluster create", 2, "NAME"),
        ("cluster set east --scopes idc", 1, "KEY=VALUE"),
        ("cluster set east --scopes cidrs=x", 1, "not a network"),
        ("cluster rm east", 0, ""),
        ("cluster rm east", 4, "no cluster \"east\""),
        ("cluster get 2", 4, "no cluster 2"),
    ] {
        shell.run(line).fails(code, said);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_come_from_files_and_a_narrow_token_is_told_of_a_wider_one() {
    let shell = Shell::with(r#"["registry-credentials"]"#).await;
    let create = "registry-credential create --registry a.example --username me";
    assert_eq!(shell.run(&format!("{create} --password hunter2")).code, Some(2));
    shell.text(&format!("{create} --password-file {}", shell.file("hunter2\n")));
    assert_eq!(shell.json("registry-credential ls")[0]["registry"], "a.example");
    shell.run("user ls").fails(5, "--scope all");
    shell.run(&format!("user ls --token-file {}", shell.file(""))).fails(5, "token is needed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_for_everything_makes_people() {
    let site = Site::start().await;
    let script = r#"d7y=$0; set -e
        echo correct horse battery | $d7y login --password-stdin --scope all
        if $d7y user create bob --role guest; then exit 1; fi
        echo correct horse battery | $d7y user create bob --role guest --as-user root
        echo correct horse battery | $d7y login --password-stdin --scope all --expires never
        $d7y role create ci --permissions jobs --permissions peers:read
        $d7y user create ann --role ci --clusters 1
        $d7y user set ann --clusters null -o json
        $d7y user sessions ann
        $d7y user reset-password ann | grep '^password: '
        $d7y cluster create east
        $d7y application create training --cluster east
        $d7y cluster dependents east | grep training
        $d7y cluster rm east | grep -A2 'Also deleted' | grep training
        $d7y token create ci --scopes jobs"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_d7y")]).env_remove("D7Y_TOKEN");
    shell.env("D7Y_MANAGER", site.rest.to_string()).env("XDG_CONFIG_HOME", site.directory.path());
    let ended = tokio::task::block_in_place(|| shell.output()).unwrap();
    let said = String::from_utf8_lossy(&ended.stdout);
    assert!(
        ended.status.success() && said.contains(r#""clusters": null"#) && said.contains("\ntoken: d7y_"),
        "{ended:?}"
    );
}

#[test]
fn shells_and_man_know_the_commands() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("d7y.bash");
    std::fs::write(&script, d7y(["completions", "bash"]).stdout).unwrap();
    let tab = r#"source "$0"; COMP_WORDS=(d7y cluster explain --ho); COMP_CWORD=3; _d7y d7y --ho explain; echo "$COMPREPLY""#;
    let offered = Command::new("bash").args(["-c", tab]).arg(&script).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&offered.stdout), "--hostname\n", "{offered:?}");
    assert_eq!(d7y(["man".as_ref(), directory.path().as_os_str()]).code, Some(0));
    for (page, part) in [("d7y.1", "d7y\\-preheat(1)"), ("d7y-cluster-explain.1", "\\-\\-idc")] {
        assert!(std::fs::read_to_string(directory.path().join(page)).unwrap().contains(part), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_is_made_set_and_deleted() {
    let shell = Shell::with("[]").await;
    shell.text("application create training --priority low --rate 200MiB");
    let set = shell.json("application set training --cluster default --quota 5GiB");
    assert_eq!([&set["priority"], &set["rate"], &set["quota"]], ["low", "200MiB", "5GiB"]);
    assert_eq!(shell.json("application ls"), json!([set]));
    shell.text("application rm training");
    assert_eq!(shell.run("application get training").code, Some(4));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_file_is_explained_and_the_audit_log_has_the_reason() {
    let shell = Shell::with("[]").await;
    for (text, expected) in [
        ("name: a\nrates: 1MiB", "d7y: unknown field rates; the known fields are "),
        ("rate: 1MiB", "d7y: name is required"),
        ("- name: a", "must contain fields"),
        ("", "must contain fields"),
        ("name: [hunter2", "is not valid YAML"),
        ("\u{feff}name: a\r\nrate: 1KiB\r\n", "rate"),
    ] {
        let ended = shell.run(&format!("application create -f {}", shell.file(text)));
        ended.fails(1, expected);
        assert!(!ended.stderr.contains("deserialize") && !ended.stderr.contains("hunter2"), "{ended:?}");
    }
    let record = &shell.json("audit ls --status 400")[0];
    assert!(record["after"]["error"].as_str().unwrap().contains("rate"), "{record}");
    let file = shell.file("{registry: a.example, username: me, password: 87654321}");
    shell.run(&format!("registry-credential create -f {file}")).fails(1, "password");
    let file = shell.file("{cron: '0 0 * * *', image: 'https://me:87654321@a.example'}");
    shell.run(&format!("schedule create -f {file}")).fails(1, "not the name of an image");
    assert!(!shell.json("audit ls").to_string().contains("87654321"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_overview_is_yaml_in_a_pipe() {
    let shell = Shell::with("[]").await;
    let text = shell.text("live overview");
    assert!(text.lines().any(|line| line == "clusters:"), "{text}");
    assert_eq!(shell.json("live overview")["clusters"][0]["name"], "default");
}
