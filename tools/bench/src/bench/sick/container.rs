//! A container as a node's peer sees it: all layers are opened, a fifth of each is read for the start, and then the rest.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_peer_client::LocalClient;
use d7y_types::ByteRange;
use futures_util::future::try_join_all;

use super::stock::Layer;
use d7y_rig::client::block_on;
use d7y_rig::dice::Dice;

/// Of one read: the kernel's read-ahead in a served mount.
const READ_BYTES: usize = 128 << 10;
/// Between two reads after the start.
const REST: Duration = Duration::from_millis(2);
/// The start reads one of so many parts of each layer.
const START_PART: usize = 5;

/// The times of one container; it ends with its first failure.
#[derive(Debug, Default)]
pub struct Container {
    /// Until the last read of its start.
    pub start: Option<Duration>,
    pub reads: Vec<Duration>,
    pub failure: Option<String>,
}

/// The layers of an image, and the peer that is asked for them.
pub struct Asking<'a> {
    pub socket: &'a Path,
    pub registry: &'a str,
    pub layers: Vec<&'a Layer>,
    /// Of opening, and of each read.
    pub deadline: Duration,
}

struct Mounted<'a> {
    layer: &'a Layer,
    device: File,
    deadline: Duration,
}

impl Asking<'_> {
    /// Returns once the peer has the index of each layer.
    pub fn open(&self) -> Result<()> {
        block_on(async { self.mount(&LocalClient::new(self.socket)).await.map(drop) })
    }

    /// The start is the same on all nodes, the order of the rest is by the dice.
    pub fn run(&self, dice: Dice) -> Container {
        let mut container = Container::default();
        let ended = block_on(self.read_all(&mut container, dice));
        Container { failure: ended.err().map(|error| format!("{error:#}")), ..container }
    }

    async fn read_all(&self, container: &mut Container, mut dice: Dice) -> Result<()> {
        let (client, began) = (LocalClient::new(self.socket), Instant::now());
        let mounted = self.mount(&client).await?;
        let reads = mounted.iter().flat_map(|mounted| {
            (0..mounted.layer.content.len()).step_by(READ_BYTES).map(move |offset| (mounted, offset))
        });
        let (start, mut rest): (Vec<_>, Vec<_>) =
            reads.partition(|(_, offset)| (offset / READ_BYTES).is_multiple_of(START_PART));
        for (mounted, offset) in start {
            mounted.read(&client, offset, &mut container.reads).await?;
        }
        container.start = Some(began.elapsed());
        dice.shuffle(&mut rest);
        for (mounted, offset) in rest {
            tokio::time::sleep(REST).await;
            mounted.read(&client, offset, &mut container.reads).await?;
        }
        Ok(())
    }

    async fn mount(&self, client: &LocalClient) -> Result<Vec<Mounted<'_>>> {
        let each = self.layers.iter().map(|&layer| async move {
            let opened = client.open_layer(&layer.at(self.registry), self.deadline).await;
            let opened = opened.with_context(|| format!("cannot open {}", layer.digest))?;
            anyhow::Ok(Mounted { layer, device: File::open(opened.device_path)?, deadline: self.deadline })
        });
        try_join_all(each).await
    }
}

impl Mounted<'_> {
    /// Adds its time also when it fails.
    async fn read(&self, client: &LocalClient, offset: usize, times: &mut Vec<Duration>) -> Result<()> {
        let Layer { digest, content, .. } = self.layer;
        let expected = &content[offset..content.len().min(offset + READ_BYTES)];
        let (range, began) = (ByteRange::new(offset as u64, expected.len() as u64), Instant::now());
        let uncached = client.ensure_range(*digest, range, self.deadline).await;
        times.push(began.elapsed());
        let mut bytes = uncached.with_context(|| format!("cannot read {digest} at {offset}"))?.to_vec();
        if bytes.is_empty() {
            bytes = vec![0; expected.len()];
            self.device.read_exact_at(&mut bytes, range.offset)?;
        }
        ensure!(bytes == expected, "WRONG BYTES in {digest} at {offset}");
        Ok(())
    }
}
