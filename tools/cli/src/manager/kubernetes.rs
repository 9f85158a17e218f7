//! Reaches the manager through the Kubernetes API server's proxy for its Service, so that RBAC decides who may preheat.
//!
//! [`Flags`] find the API server: behind `kubectl proxy`, which knows every kind of kubeconfig, or as a pod's service account. The
//! manager accepts short-lived tokens of one service account, which [`Proxy`] requests with the caller's own rights.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::http::{self, Answer, Request};
use d7y_identity::{Component, connect_to_web};
use d7y_kubernetes::{PREHEAT_ACCOUNT, PREHEAT_HEADER, SERVICE_ACCOUNT};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

use super::Refused;
use crate::login::path_in;

/// The shortest lifetime that Kubernetes grants.
const TOKEN_SECONDS: u32 = 600;
/// A socket's path can have 107 bytes.
const MAX_DIRECTORY_BYTES: usize = 80;
/// Ends kubectl and removes its directory when the pipe on standard input closes, which it also does if this process is killed.
const SUPERVISE: &str = r#"directory=$1; shift; trap '' INT HUP; kubectl "$@" & exec >&- 2>&-; trap '' TERM; read -r _; kill $!; rm -r "$directory""#;

#[derive(clap::Args, Debug)]
#[group(id = "kubernetes", multiple = true)]
pub struct Flags {
    /// The kubeconfig for reaching the manager through the Kubernetes API. Default without a login, a token or --manager: kubectl's
    #[arg(long, value_name = "PATH", conflicts_with_all = ["manager", "token_file", "as_user"])]
    kubeconfig: Option<OsString>,
    /// The context of that kubeconfig. Default: its current one
    #[arg(long, value_name = "NAME", conflicts_with_all = ["manager", "token_file", "as_user"])]
    context: Option<OsString>,
    /// The namespace of d7y's Helm release. Default: d7y
    #[arg(long, value_name = "NAME", value_parser = namespace, conflicts_with_all = ["manager", "token_file", "as_user"])]
    d7y_namespace: Option<String>,
}

pub struct Proxy {
    namespace: String,
    /// kubectl's arguments. None in a pod that has no kubeconfig.
    kubectl: Option<Vec<OsString>>,
    running: Mutex<Option<Kubectl>>,
    /// Empty until the first request.
    token: Mutex<String>,
}

struct Kubectl {
    _shell: Child,
    socket: PathBuf,
}

impl Flags {
    /// Returns None if no flag is given, and the user has a login or no way to Kubernetes.
    pub fn proxy(&self, has_login: bool) -> Option<Proxy> {
        let flags = [("--kubeconfig", &self.kubeconfig), ("--context", &self.context)];
        let flags = flags.into_iter().filter_map(|(flag, value)| Some([flag.into(), value.clone()?]));
        let flags: Vec<_> = flags.flatten().collect();
        let has_config = !flags.is_empty()
            || path_in("KUBECONFIG").is_some()
            || path_in("HOME").is_some_and(|home| home.join(".kube/config").exists());
        let is_in_pod = Path::new(SERVICE_ACCOUNT).join("token").exists();
        let is_wanted = !flags.is_empty() || self.d7y_namespace.is_some() || !has_login;
        (is_wanted && (has_config || is_in_pod)).then(|| Proxy {
            namespace: self.d7y_namespace.clone().unwrap_or_else(|| "d7y".to_owned()),
            kubectl: has_config.then_some(flags),
            running: Mutex::default(),
            token: Mutex::default(),
        })
    }
}

impl Proxy {
    pub async fn send(&self, method: &str, path: &str, json: Option<&str>) -> Result<Answer> {
        let (namespace, mut token) = (&self.namespace, self.token.lock().await);
        let path = &format!("/api/v1/namespaces/{namespace}/services/https:d7y-manager:https/proxy{path}");
        loop {
            let is_new = token.is_empty();
            if is_new {
                *token = self.new_token().await?;
            }
            let answer =
                self.ask(Request { method, path, headers: &[(PREHEAT_HEADER, &token)], json }).await?;
            if answer.status != 401 || is_new {
                return Ok(answer);
            }
            token.clear();
        }
    }

    /// Reads a Kubernetes object with the caller's own rights.
    pub async fn get(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ask(Request::get(path)).await?.body)?)
    }

    /// The namespace of the kubeconfig's context, or of this pod.
    pub async fn own_namespace(&self) -> Option<String> {
        let view = ["config", "view", "--minify", "--output=jsonpath={.contexts[0].context.namespace}"];
        let name = match &self.kubectl {
            Some(flags) => Command::new("kubectl").args(flags).args(view).output().await.ok()?.stdout,
            None => std::fs::read(Path::new(SERVICE_ACCOUNT).join("namespace")).ok()?,
        };
        namespace(String::from_utf8_lossy(&name).trim()).ok()
    }

    async fn new_token(&self) -> Result<String> {
        let path = &format!("/api/v1/namespaces/{}/serviceaccounts/{PREHEAT_ACCOUNT}/token", self.namespace);
        let wanted =
            json!({ "spec": { "audiences": [PREHEAT_ACCOUNT], "expirationSeconds": TOKEN_SECONDS } });
        let made =
            self.ask(Request { method: "POST", path, headers: &[], json: Some(&wanted.to_string()) }).await?;
        let made: Value = serde_json::from_str(&made.body).unwrap_or_default();
        Ok(made["status"]["token"].as_str().context("the Kubernetes API returned no token")?.to_owned())
    }

    /// Turns the API server's own refusals into errors.
    async fn ask(&self, request: Request<'_>) -> Result<Answer> {
        let answer = match &self.kubectl {
            Some(flags) => self.ask_kubectl(flags, &request).await,
            None => ask_as_pod(request).await,
        };
        let answer = answer.context("cannot reach the Kubernetes API")?;
        let body: Value = serde_json::from_str(&answer.body).unwrap_or_default();
        if body["kind"] != "Status" {
            return Ok(answer);
        }
        let (namespace, status) = (&self.namespace, answer.status);
        let advice = match status {
            401 => "renew the credentials of your kubeconfig".to_owned(),
            403 => format!(
                "ask for `kubectl -n {namespace} create rolebinding NAME --role {PREHEAT_ACCOUNT} --user USER`, check --d7y-namespace, or use `d7y login`"
            ),
            404 => "check --context and --d7y-namespace, upgrade d7y's chart, or use `d7y login`".to_owned(),
            _ => "check that the manager runs, and that the API server may reach port 8080 of its pod"
                .to_owned(),
        };
        let message =
            format!("Kubernetes answered: {}; {advice}", body["message"].as_str().unwrap_or_default());
        Err(Refused { status, message }.into())
    }

    /// Starts kubectl, also after it has died.
    async fn ask_kubectl(&self, flags: &[OsString], request: &Request<'_>) -> Result<Answer> {
        let mut running = self.running.lock().await;
        let kubectl = match running.take() {
            Some(kubectl) => kubectl,
            None => Kubectl::start(flags).await?,
        };
        let stream = UnixStream::connect(&kubectl.socket).await.context("kubectl has ended")?;
        *running = Some(kubectl);
        let answer = http::send_over(async { Ok(stream) }, "localhost", request).await?;
        if answer.status >= 500 && !answer.body.starts_with('{') {
            bail!("status {}: {}", answer.status, answer.body.trim());
        }
        Ok(answer)
    }
}

impl Kubectl {
    async fn start(flags: &[OsString]) -> Result<Self> {
        // Without a context, kubectl would send the requests to localhost:8080.
        let config = Command::new("kubectl").args(flags).args(["config", "view", "--minify"]).output().await;
        let config = config.context("cannot run kubectl; install it, or use `d7y login`")?;
        let why = String::from_utf8_lossy(&config.stderr);
        let file = flags.iter().skip_while(|it| *it != "--kubeconfig").nth(1).map(PathBuf::from);
        let file = file.or_else(|| path_in("KUBECONFIG")).unwrap_or_else(|| "~/.kube/config".into());
        ensure!(config.status.success(), "cannot use the kubeconfig {}: {}", file.display(), why.trim());
        let parent = Some(std::env::temp_dir()).filter(|it| it.as_os_str().len() < MAX_DIRECTORY_BYTES);
        // Only this user can enter it, and so use the socket.
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let directory =
            tempfile::Builder::new().permissions(private).tempdir_in(parent.unwrap_or("/tmp".into()));
        let directory = directory.context("cannot create a temporary directory")?.keep();
        let socket = directory.join("api");
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", SUPERVISE, "sh"]).arg(directory).args(flags);
        shell.args(["proxy", "--append-server-path", "--unix-socket"]).arg(&socket);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let (said, errors) = shell.stdout.take().zip(shell.stderr.take()).context("kubectl has no output")?;
        let logging = tokio::spawn(async move {
            let mut errors = BufReader::new(errors).lines();
            // kubectl's log repeats its responses. Other lines may be the instructions of a login plugin.
            while let Ok(Some(line)) = errors.next_line().await {
                if !line.contains("proxy_server.go:") {
                    eprintln!("{line}");
                }
            }
        });
        if BufReader::new(said).lines().next_line().await?.is_none() {
            logging.await?;
            bail!("`kubectl proxy` did not start; check kubectl and its kubeconfig, or use `d7y login`");
        }
        Ok(Self { _shell: shell, socket })
    }
}

async fn ask_as_pod(request: Request<'_>) -> Result<Answer> {
    let variable = |name: &str| std::env::var(name).with_context(|| format!("cannot read {name}"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?.parse()?);
    let [token, authority] = ["token", "ca.crt"].map(|file| Path::new(SERVICE_ACCOUNT).join(file));
    let login = format!("Bearer {}", std::fs::read_to_string(token)?.trim());
    let dial = || TcpStream::connect::<(&str, u16)>((&host, port));
    let connecting = async { Ok(connect_to_web(&host, Component::Manager, Some(&authority), dial).await?) };
    let headers = &[request.headers, &[("Authorization", &login)]].concat();
    http::send_over(connecting, "kubernetes", &Request { headers, ..request }).await
}

pub fn namespace(text: &str) -> Result<String, &'static str> {
    d7y_kubernetes::is_node_name(text).then(|| text.to_owned()).ok_or("this is not the name of a namespace")
}
