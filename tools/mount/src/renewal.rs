//! The socket on which a volume's server takes new credentials from the driver. Only root can connect to it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_command::files::Choice;
use d7y_peer_config::Config;
use d7y_sources::Source;
use d7y_volume::{Access, Request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

use crate::files::Files;
use crate::keeper::{Place, RENEWAL_AT};
use crate::volume;

/// More than the attributes and the Secret of a volume can have.
const MAX_BYTES: usize = 1 << 20;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Renewals {
    first: Request,
    choice: Choice,
    path: PathBuf,
    /// Without one, the driver replaces the mount once its credentials fail.
    listener: Option<UnixListener>,
    /// The plan's file, which keeps the newest credentials for the next server.
    memory: File,
}

impl Renewals {
    pub fn new(first: &Request, choice: &Choice, place: &Place, memory: &File) -> Result<Self> {
        let path = place.socket();
        // The server before this one may have been killed.
        let _ = fs::remove_file(&path);
        // Pods of all namespaces share a mount without credentials, so none of them may change it.
        let listener =
            (!first.access.credentials.is_empty()).then(|| UnixListener::bind(&path).ok()).flatten();
        Ok(Self { first: first.clone(), choice: choice.clone(), path, listener, memory: memory.try_clone()? })
    }

    pub fn socket(&self) -> Option<PathBuf> {
        self.listener.as_ref().map(|_| self.path.clone())
    }

    pub async fn serve(&self, files: &Files, config: &Config) {
        let Some(listener) = &self.listener else { return };
        let mut current = self.first.access.clone();
        let mut apply = |access: Access| {
            ensure!(access.location == current.location, "only the credentials can change");
            if access != current {
                let request = Request { access, ..self.first.clone() };
                let (choice, access) = (volume::choice(&self.choice, &request)?, request.access);
                let source =
                    Source::new(&access.location.source, &choice.resolve(config), volume::headers(&access))?;
                let text = serde_json::to_vec(&access)?;
                self.memory.write_all_at(&text, RENEWAL_AT)?;
                files.renew(source, &access);
                current = access;
            }
            Ok(())
        };
        let _ = self.saved().and_then(&mut apply);
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                tokio::time::sleep(EXCHANGE_TIMEOUT).await;
                continue;
            };
            let is_taken = receive(&mut stream).await.and_then(&mut apply).is_ok();
            let _ = stream.write_all(is_taken.to_string().as_bytes()).await;
        }
    }

    fn saved(&self) -> Result<Access> {
        let mut text = vec![0; MAX_BYTES];
        let bytes = self.memory.read_at(&mut text, RENEWAL_AT)?;
        // The end of longer, earlier credentials may follow.
        Ok(serde_json::Deserializer::from_slice(&text[..bytes])
            .into_iter()
            .next()
            .context("none is saved")??)
    }
}

impl Drop for Renewals {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

async fn receive(stream: &mut UnixStream) -> Result<Access> {
    ensure!(stream.peer_cred()?.uid() == 0, "only root may renew a volume's credentials");
    let mut text = Vec::new();
    tokio::time::timeout(EXCHANGE_TIMEOUT, stream.take(MAX_BYTES as u64).read_to_end(&mut text)).await??;
    Ok(serde_json::from_slice(&text)?)
}
