//! `d7y warm-up`: waits until this node's peer has the images that its cluster names, then lets Kubernetes use the node.
//!
//! The manager does the work. Unless it is told to hold the node, this command releases it whatever has happened: a cold node is
//! better than none.

mod kubernetes;

use std::collections::HashMap;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, anyhow, bail, ensure};
use d7y_command::exit::OVERDUE;
use d7y_manager_client::Asking;
use d7y_origin::image::Platform;
use d7y_proto::manager::WarmUpRequest;
use d7y_proto::manager::warm_up_image::State;
use d7y_proto::manager::warm_ups_client::WarmUpsClient;
use humantime::format_duration;
use tonic::Code;

use crate::node_peer::NodePeer;

/// Five hundred nodes then ask 250 times a second.
const ASK_EVERY: Duration = Duration::from_secs(2);

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Time limit for the warm-up
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// What to do if an image fails or the time limit is exceeded
    #[arg(long, value_enum, default_value_t = OnFailure::Release)]
    on_failure: OnFailure,
    #[command(flatten)]
    peer: NodePeer,
    #[command(flatten, next_help_heading = "Kubernetes")]
    marks: kubernetes::Marks,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum OnFailure {
    /// Remove the taints and labels anyway, and exit with 0
    Release,
    /// Keep the taints and labels, and exit with 1, or with 3 after a timeout
    Hold,
}

pub async fn run(args: &Args) -> Result<ExitCode> {
    // First, so that a mistake in a manifest is not found ten minutes later.
    let node = args.marks.node()?;
    let failure = match tokio::time::timeout(args.timeout, warm_up(&args.peer)).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some((ExitCode::FAILURE, format!("{error:#}"))),
        Err(_) => Some((OVERDUE.into(), format!("timed out after {}", format_duration(args.timeout)))),
    };
    if let Some((code, why)) = failure {
        eprintln!("d7y: the warm-up of this node is incomplete: {why}");
        if args.on_failure == OnFailure::Hold {
            return Ok(code);
        }
    }
    if let Some((name, client)) = node {
        args.marks.remove(&client, name).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// A manager that is away is waited for.
async fn warm_up(peer: &NodePeer) -> Result<()> {
    let config = peer.config()?;
    ensure!(config.manager.is_set(), "the peer has no manager.address");
    let asking = config.asking(&config.identity(&config.name()?)?);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut attempt = Attempt { number: since.as_micros() as u64, asking, said: HashMap::new() };
    loop {
        match attempt.follow().await {
            Ok(outcome) => return outcome,
            Err(why) => attempt.say("the manager", &format!("{why:#}; still trying")),
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

struct Attempt {
    number: u64,
    asking: Asking,
    /// The last sentence about each image.
    said: HashMap<String, String>,
}

impl Attempt {
    /// The outcome, unless the manager is lost before it.
    async fn follow(&mut self) -> Result<Result<()>> {
        let Asking { config, identity, .. } = &self.asking;
        let request = WarmUpRequest {
            cluster: d7y_manager_client::ask(&self.asking).await.map_err(|why| anyhow!("{why}"))?.cluster,
            peer_id: identity.name().to_string(),
            platform: Platform::own().to_string(),
            attempt: self.number,
        };
        let channel = d7y_manager_client::connect(&config.address, identity).await;
        let mut client = WarmUpsClient::new(channel.map_err(anyhow::Error::msg)?);
        loop {
            let images = match client.warm_up(request.clone()).await {
                Ok(report) => report.into_inner().images,
                Err(status) if matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument) => {
                    return Ok(Err(anyhow!("the manager refused the request: {}", status.message())));
                }
                Err(status) => bail!("{}", status.message()),
            };
            for image in &images {
                let word = match image.state() {
                    State::Pending => "pending",
                    State::Done => "done",
                    State::Failed => "failed",
                };
                self.say(&image.image, format!("{word}: {}", image.note).trim_end_matches([':', ' ']));
            }
            let count = |state| images.iter().filter(|image| image.state() == state).count();
            match (count(State::Pending), count(State::Failed)) {
                (0, 0) => {
                    eprintln!(
                        "d7y: this node has the {} image(s) of cluster {}",
                        images.len(),
                        request.cluster
                    );
                    return Ok(Ok(()));
                }
                (0, failed) => return Ok(Err(anyhow!("{failed} of {} images failed", images.len()))),
                _ => tokio::time::sleep(ASK_EVERY).await,
            }
        }
    }

    /// Once, until there is something else to say.
    fn say(&mut self, about: &str, sentence: &str) {
        if self.said.insert(about.to_owned(), sentence.to_owned()).as_deref() != Some(sentence) {
            eprintln!("d7y: {about}: {sentence}");
        }
    }
}
