//! Who may say what a layer's chunks are: an index counts only when a key of the cluster signed it.

use hex::FromHex;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::fields::record;
use crate::index::{IndexError, LayerIndex};

/// Public key (32) and Ed25519 signature (64) at the end of a signed index.
pub(crate) const TRAILER_BYTES: usize = 96;
const KEY_BYTES: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum TrustError {
    #[error("the layer index is not signed by a key that this node trusts; check indexTrust.publicKeys")]
    UnknownKey,
    #[error("the layer index's signature is wrong")]
    Signature,
    #[error("the signing key is not 32 bytes of hex")]
    Key,
    #[error(transparent)]
    Index(#[from] IndexError),
}

/// A public key and its signature of a statement.
pub type Signature = [u8; TRAILER_BYTES];

/// Signs the indexes that this process builds.
pub struct IndexSigner(Ed25519KeyPair);

impl IndexSigner {
    /// From the 32-byte Ed25519 seed, in hex (RFC 8032, section 5.1.5).
    pub fn from_hex(seed: &str) -> Result<Self, TrustError> {
        let raw = decode_hex(seed).ok_or(TrustError::Key)?;
        Ed25519KeyPair::from_seed_unchecked(&raw).map(Self).map_err(|_| TrustError::Key)
    }

    pub fn public_key(&self) -> [u8; KEY_BYTES] {
        self.0.public_key().as_ref().try_into().expect("an Ed25519 public key has 32 bytes")
    }

    /// Signs something else than an index, which no index begins with.
    pub fn sign(&self, statement: &[u8]) -> Signature {
        record(&[(0, &self.public_key()), (KEY_BYTES, self.0.sign(statement).as_ref())])
    }

    /// The same index with this signature in the place of the one that it has.
    pub fn sign_again(&self, signed: &[u8]) -> Result<Vec<u8>, IndexError> {
        let (body, _) = split(signed)?;
        Ok([body, &self.sign(body)].concat())
    }

    /// Encodes and signs.
    pub fn sign_index(&self, index: &LayerIndex) -> Result<Vec<u8>, IndexError> {
        let mut out = index.encode()?;
        let signature = self.sign(&out);
        out.extend(signature);
        Ok(out)
    }
}

/// The keys whose word this node takes for an index that it did not build.
#[derive(Debug, Clone, Default)]
pub struct TrustedKeys(Vec<[u8; KEY_BYTES]>);

impl TrustedKeys {
    pub fn from_hex<'a>(keys: impl IntoIterator<Item = &'a str>) -> Result<Self, TrustError> {
        let keys = keys.into_iter().map(|key| decode_hex(key).ok_or(TrustError::Key));
        keys.collect::<Result<_, _>>().map(Self)
    }

    pub fn add(&mut self, key: [u8; KEY_BYTES]) {
        self.0.push(key);
    }

    /// Whether one of these keys signed the statement.
    pub fn verify(&self, statement: &[u8], signature: &Signature) -> bool {
        self.0.iter().any(|trusted| *trusted == signature[..KEY_BYTES]) && is_signed(statement, signature)
    }

    /// Whether the index names one of these keys as its signer's. That it is true is for [`open_unchanged`] to find.
    pub fn know_signer_of(&self, signed: &[u8]) -> bool {
        split(signed).is_ok_and(|(_, signature)| self.0.iter().any(|trusted| signature.starts_with(trusted)))
    }

    /// Checks that one of these keys signed the index, then parses it.
    pub fn open(&self, signed: &[u8]) -> Result<LayerIndex, TrustError> {
        split(signed)?;
        if !self.know_signer_of(signed) {
            return Err(TrustError::UnknownKey);
        }
        open_unchanged(signed)
    }
}

/// The public key that an index says it is signed with, in hex.
pub fn signer_of(signed: &[u8]) -> Option<String> {
    split(signed).ok().map(|(_, signature)| hex::encode(&signature[..KEY_BYTES]))
}

/// Whether the key in the signature has signed the statement. It does not check that the key is trusted.
pub fn is_signed(statement: &[u8], signature: &Signature) -> bool {
    let (key, ed25519) = signature.split_at(KEY_BYTES);
    UnparsedPublicKey::new(&ED25519, key).verify(statement, ed25519).is_ok()
}

/// Opens an index that this node has taken on trust before: every bit is as its signer left it, whoever that was. For
/// what was on disk meanwhile; keys that the configuration no longer names stop new indexes, not mounted ones.
pub fn open_unchanged(signed: &[u8]) -> Result<LayerIndex, TrustError> {
    let (body, signature) = split(signed)?;
    if !is_signed(body, signature) {
        return Err(TrustError::Signature);
    }
    Ok(LayerIndex::decode(signed)?)
}

fn split(signed: &[u8]) -> Result<(&[u8], &Signature), IndexError> {
    signed.split_last_chunk().ok_or(IndexError::Length("trailer"))
}

fn decode_hex(text: &str) -> Option<[u8; KEY_BYTES]> {
    FromHex::from_hex(text.trim()).ok()
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;

    fn signer(digit: &str) -> IndexSigner {
        IndexSigner::from_hex(&digit.repeat(64)).unwrap()
    }

    fn index() -> LayerIndex {
        LayerIndex::new(Sha256Digest([3; 32]), Sha256Digest([4; 32]), Vec::new(), vec![5; 4096])
    }

    #[test]
    fn only_trusted_and_unchanged_indexes_open() {
        let signed = signer("1").sign_index(&index()).unwrap();
        let public_key = signer("1").public_key();
        assert_eq!(signer_of(&signed).and_then(|key| decode_hex(&key)), Some(public_key));
        let mut trusted = TrustedKeys::default();
        assert!(matches!(trusted.open(&signed), Err(TrustError::UnknownKey)));
        trusted.add(signer("2").public_key());
        assert!(matches!(trusted.open(&signed), Err(TrustError::UnknownKey)));
        trusted.add(signer("1").public_key());
        assert_eq!(trusted.open(&signed).unwrap(), index());
        for at in 0..signed.len() {
            let mut bad = signed.clone();
            bad[at] ^= 1;
            assert!(trusted.open(&bad).is_err(), "a flip at {at} went unseen");
            assert!(open_unchanged(&bad).is_err(), "a flip at {at} went unseen without keys");
            assert!(trusted.open(&signed[..at]).is_err(), "a cut at {at} went unseen");
        }
        assert_eq!(open_unchanged(&signed).unwrap(), index());
    }

    #[test]
    fn keys_are_32_bytes_of_hex() {
        let good = "0aF".repeat(22)[..64].to_owned();
        assert!(TrustedKeys::from_hex([good.as_str(), &format!(" {good}\n")]).is_ok());
        for bad in ["", &good[1..], &format!("{good}0"), &format!("g{}", &good[1..]), &"é".repeat(32)] {
            assert!(matches!(TrustedKeys::from_hex([bad]), Err(TrustError::Key)), "{bad:?} was accepted");
            assert!(IndexSigner::from_hex(bad).is_err(), "{bad:?} was accepted");
        }
    }
}
