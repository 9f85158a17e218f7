//! A member that signs the index of a file itself, as the default of `indexTrust.files` lets it.

use d7y_image::{Chunk, Codec, IndexSigner, LayerIndex};
use d7y_origin::{FileAccess, Origin};
use d7y_peer::Role;
use d7y_proto::file_to_wire;
use d7y_proto::local::GetFile;
use d7y_transfer::{Open, Opened};
use d7y_types::{ChunkHash, FileRef, Sha256Digest};
use sha2::{Digest, Sha256};

use super::site::Site;
use crate::SOON;
use crate::files::content;
use crate::liar::{Liar, Lie};
use crate::rig::{Cluster, SEED_KEY, loopback_origin, member, seed_with, until};

const PIECE_BYTES: u32 = 64 << 10;

/// The index of `file` with the hashes of another one's pieces.
fn index(file: &FileRef, other: &[u8], key: &str) -> Vec<u8> {
    let piece = |(number, data): (u32, &[u8])| Chunk {
        device_block: number * 16,
        blocks: 16,
        pack_offset: (number * PIECE_BYTES).into(),
        frame_bytes: PIECE_BYTES,
        codec: Codec::Raw,
        hash: ChunkHash(*blake3::hash(data).as_bytes()),
    };
    let pieces = (0..).zip(other.chunks(PIECE_BYTES as usize)).map(piece).collect();
    let index = LayerIndex::new(file.task(), Sha256Digest([1; 32]), pieces, Vec::new());
    IndexSigner::from_hex(key).unwrap().sign_index(&index).unwrap()
}

/// The forger has none of the pieces, and any member could fetch the bait from the node. With a seed's key the same index is believed.
#[tokio::test(flavor = "multi_thread")]
async fn the_hashes_of_a_private_files_pieces_do_not_get_a_member_its_bytes() {
    let site = Site::start().await;
    let secret = site.serve("login/secret", content(4 * PIECE_BYTES as usize));
    site.serve("bait", vec![1; secret.len()]);
    let url = format!("http://{}/bait", site.http);
    let version = Origin::new(loopback_origin()).unwrap().find_file(&url, &FileAccess::default()).await;
    let bait = FileRef::new(url, version.unwrap());
    for (name, key, is_taken) in [("forged", "22".repeat(32), false), ("vouched", SEED_KEY.into(), true)] {
        let forger = Liar::start(Lie::Denied(index(&bait, &secret, &key)), member("liar")).await;
        let node = site.peer(name, &[], |_| {}).await;
        site.sh(None, &format!("d7y get --peer {name}.yaml $HTTP/login/secret -H 'Authorization: x'")).await;
        node.stop().await;
        let node = site.peer(name, &[], |config| config.seeds = vec![forger.address.to_string()]).await;
        let wanted = GetFile { file: Some(file_to_wire(&bait)), ..GetFile::default() };
        // For the index, and then for a piece.
        let asked = until("the forger is asked twice", async || forger.asked() >= 2);
        let has_secret = tokio::select! {
            got = node.file(&wanted) => got.unwrap() == secret,
            () = asked => false,
        };
        assert_eq!(has_secret, is_taken, "{name}");
    }
}

/// A 7c55f28 seed may have stored a sign-in page under the version of a file.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_another_length_than_its_version_is_not_used() {
    let site = Site::start().await;
    site.serve("a", content(4 * PIECE_BYTES as usize));
    let url = format!("http://{}/a", site.http);
    let version = Origin::new(loopback_origin()).unwrap().find_file(&url, &FileAccess::default()).await;
    let page = index(&FileRef::new(url, version.unwrap()), &vec![1; PIECE_BYTES as usize], SEED_KEY);
    let liar = Liar::start(Lie::Denied(page), member("liar")).await;
    let _node = site.peer("node", &[], |config| config.seeds = vec![liar.address.to_string()]).await;
    let said = site.sh(None, "d7y get --peer node.yaml $HTTP/a 2>&1; cmp a www/a").await;
    assert!(said.contains("differs from the length"), "{said}");
}

/// The index describes zeros, so the seed has all of it at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_drops_an_import_that_has_another_digest() {
    // The seed asks the forger only for tasks for which that ranks first.
    for number in 0..16 {
        let digest = Sha256Digest([number; 32]);
        let import = FileRef::imported(digest);
        let zeros = Chunk {
            device_block: 0,
            blocks: 16,
            pack_offset: 0,
            frame_bytes: 0,
            codec: Codec::Zero,
            hash: ChunkHash([0; 32]),
        };
        let index = LayerIndex::new(import.task(), digest, vec![zeros], Vec::new());
        let signed = IndexSigner::from_hex(&"22".repeat(32)).unwrap().sign_index(&index).unwrap();
        let (liar, cluster) = (Liar::start(Lie::Denied(signed), member("liar")).await, Cluster::new());
        let as_seed = seed_with(|config| config.seeds = vec![liar.address.to_string()]);
        let seed = cluster.start_with("seed", &[], as_seed).await;
        seed.wait_for_seeds().await;
        let open = Open::new(d7y_types::Content::File(import));
        let mut stream = seed.opening("member", &open).await;
        while !matches!(stream.next(SOON).await, Ok(Opened::Index(_) | Opened::Failed { .. }) | Err(_)) {}
        if seed.metric("d7y_peer_layers_opened_total{outcome=\"received\"}").await == 0.0 {
            continue;
        }
        until("the seed drops the wrong copy", async || seed.client.tasks(SOON).await.unwrap().is_empty())
            .await;
        return;
    }
    panic!("the seed never took the forged index");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_seed_hashes_the_imports_that_it_has_not_verified() {
    let site = Site::start().await;
    let [good, bad] = [("good", 200_000), ("bad", 300_000)].map(|(name, bytes)| {
        FileRef::imported(Sha256Digest(Sha256::digest(site.serve(name, content(bytes))).into())).task()
    });
    let seed = site.peer("seed", &[], |config| config.role = Role::Seed).await;
    site.sh(None, "for name in good bad; do d7y task import www/$name --peer seed.yaml; done").await;
    seed.stop().await;
    let device = format!("seed/layers/{}/device", bad.to_hex());
    site.sh(None, &format!("printf changed | dd of={device} conv=notrunc,nocreat status=none")).await;
    let seed = site.peer("seed", &[], |config| config.role = Role::Seed).await;
    until("only the unchanged import is left", async || {
        seed.client.tasks(SOON).await.unwrap().iter().map(|task| task.id.clone()).eq([good.to_string()])
    })
    .await;
}
