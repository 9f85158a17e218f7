//! `d7y task import|export`.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use d7y_command::table::amount;
use d7y_image::Hashed;
use d7y_peer_client::LocalClient;
use d7y_proto::file_to_wire;
use d7y_proto::local::locate_task::Name;
use d7y_proto::local::{GetFile, ImportFile, Task};
use d7y_types::{FileRef, Sha256Digest};

use super::{ANSWER_WITHIN, lacks, means, whole_digest};
use crate::source::args::digest;
use crate::{get, node_peer};

/// The peer's disk, and then the seeds, are given [`ANSWER_WITHIN`] and a second for so many bytes.
const LEAST_BYTES_PER_SECOND: u64 = 4 << 20;
/// A seed that has nothing of the file for so long has died, or has no room.
const BEGUN_WITHIN: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Files in /proc/sys refuse a read of several MiB.
const READ_BYTES: usize = 256 << 10;

#[derive(clap::Args, Debug)]
pub struct ImportArgs {
    /// File to copy into the peer's store and pin there
    file: PathBuf,
    /// Expected sha256 of the file
    #[arg(long, value_name = "DIGEST", value_parser = digest)]
    digest: Option<Sha256Digest>,
    /// Number of seeds that must store a copy, so that the file outlives this node. The command waits for them, and fails if
    /// fewer do. Default: one, if there is a seed
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
}

#[derive(clap::Args, Debug)]
pub struct ExportArgs {
    /// The sha256 that `import` printed. For a file on this node, its name or a prefix of its id or sha256 also works
    #[arg(value_name = "TASK")]
    task: String,
    /// Output path, or `-` for standard output. Nothing is written until the whole file is verified
    #[arg(short, long, visible_short_alias = 'O', value_name = "FILE")]
    output: PathBuf,
}

pub async fn import(client: &LocalClient, args: &ImportArgs) -> Result<()> {
    let (file, digest, bytes) =
        hashed(&args.file).with_context(|| format!("cannot import {}", args.file.display()))?;
    ensure!(
        args.digest.is_none_or(|wanted| wanted == digest),
        "digest mismatch: the file has the digest {digest}"
    );
    let title = args.file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let import = ImportFile {
        digest: digest.0.to_vec(),
        bytes,
        title: title.clone(),
        replicas: args.replicas.unwrap_or(1),
    };
    let timeout = ANSWER_WITHIN + Duration::from_secs(bytes / LEAST_BYTES_PER_SECOND);
    let importing = node_peer::unless_forwarded(client, client.import_file(import, file, timeout));
    let asked = importing.await.map_err(|error| anyhow!(node_peer::message(error)))?;
    println!("{digest}");
    let seeds = holding_seeds(client, digest, &asked, Instant::now() + timeout).await;
    let copies = seeds.as_ref().map_or(0, Vec::len);
    let elsewhere = match seeds {
        Ok(seeds) if seeds.is_empty() => "no seed has a copy".to_owned(),
        Ok(seeds) => format!("copies at {}", seeds.join(", ")),
        Err(problem) => format!("other nodes need a scheduler to find it, but {problem}"),
    };
    eprintln!("{title}: {}, pinned on this node; {elsewhere}", amount(bytes));
    let replicas = args.replicas.map_or(asked.len(), |replicas| replicas as usize);
    ensure!(
        copies >= replicas,
        "seeds stored only {copies} of the {replicas} copies that --replicas requires; free space on a seed, or pass --replicas 0"
    );
    Ok(())
}

fn hashed(path: &Path) -> Result<(File, Sha256Digest, u64)> {
    // Before it is opened: that waits for the writer of a pipe.
    ensure!(
        path.metadata()?.is_file(),
        "the path is not a regular file; pack a directory with tar, or use `d7y cache push`"
    );
    let (file, mut hashed) = (File::open(path)?, Hashed::new(io::sink()));
    // Some file systems state another size than a file gives.
    let bytes = io::copy(&mut BufReader::with_capacity(READ_BYTES, &file), &mut hashed)?;
    Ok((file, hashed.digest(), bytes))
}

/// Those of the seeds that were asked that have all of the file, once all do, none of the others has been at it for a while, or the time is over.
async fn holding_seeds(
    client: &LocalClient,
    digest: Sha256Digest,
    asked: &[String],
    deadline: Instant,
) -> Result<Vec<String>, String> {
    let mut at_work = Instant::now();
    loop {
        let found =
            super::show::locate(client, Name::Id(FileRef::imported(digest).task().to_string())).await?;
        if found.holders.iter().any(|holder| !holder.is_whole && asked.contains(&holder.peer_id)) {
            at_work = Instant::now();
        }
        let whole = found.holders.into_iter().filter(|holder| holder.is_whole).map(|holder| holder.peer_id);
        let seeds: Vec<_> = whole.filter(|holder| asked.contains(holder)).collect();
        if seeds.len() == asked.len() || Instant::now() >= deadline.min(at_work + BEGUN_WITHIN) {
            return Ok(seeds);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

pub async fn export(client: &LocalClient, args: &ExportArgs) -> Result<ExitCode> {
    let all = client.tasks(ANSWER_WITHIN).await?;
    // A name is anybody's word, and may be another file's digest.
    let asked = whole_digest(&args.task);
    let is_asked = |task: &Task| {
        asked.is_none() || [&task.id, &task.digest].into_iter().any(|own| whole_digest(own) == asked)
    };
    let mut here: Vec<_> = all.iter().filter(|task| means(&args.task, task) && is_asked(task)).collect();
    ensure!(
        here.iter().all(|task| task.digest == here[0].digest),
        "this name matches several files; give the id or the sha256 of one, as `d7y task stat` shows them"
    );
    let named = here.first().map_or(&args.task, |task| &task.digest);
    let digest = whole_digest(named).with_context(|| lacks(&args.task))?;
    // A digest alone opens no file of another node but an imported one.
    let imported = FileRef::imported(digest);
    let id = imported.task().to_string();
    let from_swarm = GetFile { file: Some(file_to_wire(&imported)), ..GetFile::default() };
    here.retain(|task| task.id != id);
    let wanted = here.iter().map(|task| GetFile { task: task.id.clone(), ..GetFile::default() });
    get::export(client, wanted.chain([from_swarm]).collect(), &digest.to_hex(), &args.output).await
}
