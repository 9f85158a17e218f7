//! The peer's signing key and the keys that it believes.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use d7y_chassis::durable::{self, Readers};
use d7y_identity::Identity;
use d7y_image::{
    IndexError, IndexSigner, LayerIndex, Signature, TrustError, TrustedKeys, is_signed, open_unchanged,
    signer_of,
};
use d7y_store::{StoreError, StoredTask};
use d7y_types::{Content, TaskId, registry_host};
use parking_lot::Mutex;
use rand::RngExt;

use crate::decoding::Room;

/// Keys that are named; whoever signs with ever new ones is not listened to for long.
const MAX_DOUBTED: usize = 64;

pub struct Trust {
    signer: IndexSigner,
    /// The public half of the key that this peer has made for itself, in hex.
    former_key: String,
    /// This peer's own, and those that its configuration lists.
    keys: TrustedKeys,
    /// Knows those of the cluster.
    identity: Identity,
    /// True when the index of a file is trusted regardless of its signer.
    files_of_anybody: bool,
    /// Registries.
    published: Vec<String>,
    /// The untrusted keys that seeds have signed with. Each has the seed's address, until that seed sends a trusted index.
    doubted: Mutex<BTreeMap<String, Option<String>>>,
    /// For what only this peer is to read on its disk.
    pub encryption_key: [u8; 32],
}

/// The configured signing key and trusted signers.
pub struct TrustConfig<'a> {
    /// Empty for the one in the file.
    pub signing_key: &'a str,
    /// Without it the peer makes a key of its own.
    pub signing_key_file: &'a Path,
    pub public_keys: &'a [String],
    pub files_of_anybody: bool,
    pub published: &'a [String],
}

#[derive(Debug, thiserror::Error)]
pub enum TrustSetupError {
    #[error("cannot read or write the index signing key in {0}")]
    File(String, #[source] io::Error),
    #[error("the signing key or a public key under indexTrust is malformed")]
    Key(#[from] TrustError),
    #[error(
        "{} (configuration key indexTrust.signingKeyFile) is not a key of 64 hex digits; copy it again from the host where `d7y cluster init` \
         made it",
        .0.display()
    )]
    KeyFile(PathBuf),
}

impl Trust {
    /// Signs with the configured key, with the cluster's where this host has it, or with one that is made once and kept in `directory`.
    pub fn set_up(
        config: &TrustConfig<'_>,
        identity: Identity,
        directory: &Path,
    ) -> Result<Self, TrustSetupError> {
        let given = match config.signing_key {
            "" => key_in(config.signing_key_file)?,
            configured => Some(configured.to_owned()),
        };
        let own = kept_key(&directory.join("signing.key"))?;
        // Never the cluster's, which others have.
        let secret = if config.signing_key.is_empty() { own.as_str() } else { config.signing_key };
        let encryption_key =
            blake3::derive_key("d7y-peer 2026-12-19 sealing of secrets", secret.trim().as_bytes());
        let former_key = hex::encode(IndexSigner::from_hex(&own)?.public_key());
        let signer = IndexSigner::from_hex(given.as_ref().unwrap_or(&own))?;
        let mut keys = TrustedKeys::from_hex(config.public_keys.iter().map(String::as_str))?;
        keys.add(signer.public_key());
        Ok(Self {
            signer,
            former_key,
            keys,
            identity,
            files_of_anybody: config.files_of_anybody,
            doubted: Mutex::default(),
            published: config.published.to_vec(),
            encryption_key,
        })
    }

    /// All whose word is taken now: the cluster's file may change.
    fn believed(&self) -> TrustedKeys {
        let mut keys = self.keys.clone();
        self.identity.index_keys().into_iter().for_each(|key| keys.add(key));
        keys
    }

    pub fn sign_index(&self, index: &LayerIndex) -> Result<Vec<u8>, IndexError> {
        self.signer.sign_index(index)
    }

    /// Signs that a task's first pieces, by their records, are what its origin has.
    pub fn sign_pieces(&self, task: TaskId, records: &blake3::Hasher) -> Signature {
        self.signer.sign(&statement(task, records))
    }

    /// True when a trusted signer has signed these records of the task.
    pub fn proves(&self, task: TaskId, records: &blake3::Hasher, signature: &Signature) -> bool {
        let statement = statement(task, records);
        if self.files_of_anybody {
            is_signed(&statement, signature)
        } else {
            self.believed().verify(&statement, signature)
        }
    }

    /// Opens an index that another peer has sent, in the room that it takes.
    pub fn open(&self, content: &Content, signed: &[u8], _: &Room) -> Result<LayerIndex, TrustError> {
        // No seed has read an imported file, and it is given out only once all of it has its digest.
        match !content.has_origin() || (content.is_verbatim() && self.files_of_anybody) {
            true => open_unchanged(signed),
            false => self.believed().open(signed),
        }
    }

    pub fn accepts_files_of_anybody(&self) -> bool {
        self.files_of_anybody
    }

    /// True when this peer signs with a key of the cluster, which all members trust.
    pub fn signs_for_cluster(&self) -> bool {
        self.identity.index_keys().contains(&self.signer.public_key())
    }

    /// True when this peer signs with the key that it has made for itself.
    pub fn has_own_key(&self) -> bool {
        self.former_key == self.public_key_hex()
    }

    pub fn looks_for_index_at(&self, registry: &str) -> bool {
        self.published.iter().any(|named| registry_host(named).eq_ignore_ascii_case(registry_host(registry)))
    }

    /// Opens a published index and signs it as this peer's word: only seeds need to know the publisher's key.
    pub fn adopt(&self, signed: &[u8]) -> Result<(LayerIndex, Vec<u8>), TrustError> {
        let index = self.believed().open(signed)?;
        // A key that a node has made for itself is known to fewer.
        let is_better = self.signs_for_cluster();
        Ok((index, if is_better { self.signer.sign_again(signed)? } else { signed.to_vec() }))
    }

    /// True when a trusted signer has signed the index of a task that is here, which the store has found unchanged. Blocks.
    pub fn vouches_for(&self, task: &StoredTask) -> Result<bool, StoreError> {
        // The index of a layer is taken from nobody else.
        Ok(!task.reference().is_verbatim() || self.believed().know_signer_of(&task.signed_index()?))
    }

    /// An index as others are to have it. What this seed has signed with the key that it made for itself, before it was given the cluster's, is
    /// signed anew. Nothing else is: what it took from others stays their word.
    pub fn vouch(&self, signed: Bytes) -> Bytes {
        let is_own = signer_of(&signed).is_some_and(|signer| signer == self.former_key);
        match is_own && !self.has_own_key() && self.signs_for_cluster() {
            true => self.signer.sign_again(&signed).map_or(signed, Bytes::from),
            false => signed,
        }
    }

    /// Says once of each key that a seed gives indexes signed with it, its own or another's, and that they are of no use here.
    pub fn doubts_seed(&self, seed: &str, signed: &[u8]) {
        let Some(public_key) = signer_of(signed) else { return };
        let mut doubted = self.doubted.lock();
        if doubted.len() >= MAX_DOUBTED && !doubted.contains_key(&public_key) {
            return;
        }
        let is_new = doubted.insert(public_key.clone(), Some(seed.to_owned())).is_none();
        drop(doubted);
        if is_new {
            tracing::warn!(
                seed,
                public_key,
                "a seed signs indexes with a key that this node does not trust, so the node builds each \
                 index from the layer's blob itself; give the seed the cluster's index.key, which `d7y \
                 cluster init` created, or add the key to indexTrust.publicKeys if it matches the key \
                 that the seed logs at startup"
            );
        }
    }

    /// A seed has given an index that is believed.
    pub fn believes_seed(&self, seed: &str) {
        for address in self.doubted.lock().values_mut() {
            address.take_if(|address| *address == seed);
        }
    }

    /// The public keys of seeds whose word this node has not taken, each with the seed's address.
    pub fn doubted_seeds(&self) -> BTreeMap<String, String> {
        let doubted = self.doubted.lock();
        doubted.iter().filter_map(|(key, address)| Some((key.clone(), address.clone()?))).collect()
    }

    pub fn public_key_hex(&self) -> String {
        hex::encode(self.signer.public_key())
    }
}

fn statement(task: TaskId, records: &blake3::Hasher) -> Vec<u8> {
    let length = records.count().to_le_bytes();
    [&b"d7y pieces 1"[..], &task.0, &length, records.finalize().as_bytes()].concat()
}

/// The cluster's key, where somebody has put it on this host.
pub fn key_in(path: &Path) -> Result<Option<String>, TrustSetupError> {
    let found =
        durable::read(path).map_err(|error| TrustSetupError::File(path.display().to_string(), error))?;
    let Some(found) = found else { return Ok(None) };
    let key = String::from_utf8_lossy(&found).trim().to_owned();
    match IndexSigner::from_hex(&key) {
        Ok(_) => Ok(Some(key)),
        Err(_) => Err(TrustSetupError::KeyFile(path.to_owned())),
    }
}

/// The key that was made here; a new one where it is missing, and where a power cut or a disk has left no key in its file.
/// Nobody trusts a new key but this peer, until a person names it to the others: it opens nothing that was closed.
fn kept_key(path: &Path) -> Result<String, TrustSetupError> {
    let failed = |error| TrustSetupError::File(path.display().to_string(), error);
    let found = durable::read(path).map_err(failed)?;
    let lost = path.exists();
    if let Some(found) = found {
        let key = String::from_utf8_lossy(&found).trim().to_owned();
        if IndexSigner::from_hex(&key).is_ok() {
            return Ok(key);
        }
        durable::set_aside(path).map_err(failed)?;
    }
    let seed: [u8; 32] = rand::rng().random();
    let key = hex::encode(seed);
    durable::replace(path, key.as_bytes(), Readers::None).map_err(failed)?;
    if lost {
        let public_key = hex::encode(IndexSigner::from_hex(&key)?.public_key());
        tracing::warn!(
            path = %path.display(),
            public_key,
            "the signing key was lost and a new one was generated; replace the old public key in \
             indexTrust.publicKeys on other peers, or they will reject this peer's new indexes"
        );
    }
    Ok(key)
}
