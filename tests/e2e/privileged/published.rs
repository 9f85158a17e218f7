//! Indexes that `d7y image index` has published beside ordinary images.

use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use d7y_rig::client::{Client, Ctr, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::{command, output, run};
use d7y_rig::convert::d7y_image;
use d7y_rig::counter::Answer;
use d7y_rig::image::{Content, Image, assemble, busybox};
use d7y_rig::lab::Lab;
use http::{Method, StatusCode};

use super::complete::not_found;
use super::formats::copy_image;
use crate::images::{Data, Files, STAY};
use crate::stage::{UNLIMITED, fails_with, in_lab, node, opened, options, push, start, wait_until};

const FILES: Files = Files { count: 40, bytes: 1 << 20, series: 0 };

/// The rig's fast gzip is one deflate block, which has no segments. The usual tools write many.
fn image(lab: &Lab, script: &str, compression: &str) -> Result<Image> {
    let data = Data::make(lab, "data", &format!("{script}; exec sleep 600"), FILES)?;
    let layout = lab.dir().join(compression);
    let places = [&data.image.layout, &layout].map(|place| format!("oci:{}:data", place.display()));
    let plain = format!("dir:{}", lab.dir().join("plain").display());
    run(&mut command("skopeo", ["copy", "--quiet", "--dest-decompress", &places[0], &plain]))?;
    run(&mut command(
        "skopeo",
        ["copy", "--quiet", "--dest-compress-format", compression, &plain, &places[1]],
    ))?;
    Image::open(&layout, "data")
}

fn index(lab: &Lab, image: &Wanted, key: &str) -> Result<Command> {
    let mut d7y = d7y_image(lab, "index", &image.reference)?;
    d7y.arg("--key").arg(lab.dir().join(key));
    Ok(d7y)
}

/// Has the seed use published indexes, and adds a node that fetches only what is read. The registry never sends file 11.
fn lazy_node(lab: &Lab, cluster: &mut Cluster) -> Result<D7yNode> {
    let published = format!("indexTrust.publishedAt=[{}]", cluster.registry.name());
    cluster.seed.service.restart_with(lab, &options(&[&published]))?;
    cluster.registry.counter.set_rule(Some(Arc::new(|asked| match asked.range() {
        Some(range) if range.contains(&(23 << 19)) => Answer::Late(Duration::MAX),
        _ => Answer::Pass,
    })));
    node(cluster, lab, "node", &["fetch.background=false"], &[])
}

#[test]
fn a_published_index_makes_the_first_start_of_a_plain_image_lazy() -> Result<()> {
    in_lab(|lab| {
        let (image, mut cluster) = (image(lab, "echo up", "gzip")?, Cluster::start(lab, UNLIMITED)?);
        // Two trees of busybox may come out as the same layer, which has one index.
        let base = busybox(lab, "stranger")?;
        fs::write(base.join("stranger"), "no layer in common")?;
        let stranger = assemble(lab, "stranger", &STAY, &[Content::Tree(&base)])?;
        let (wanted, of_stranger) = (push(&cluster, &image)?, push(&cluster, &stranger)?);
        fs::write(lab.dir().join("stranger.key"), "7".repeat(64))?;
        run(&mut index(lab, &of_stranger, "stranger.key")?)?;
        ensure!(
            run(&mut index(lab, &of_stranger, "index.key")?).is_err(),
            "another key's index was replaced"
        );
        let said = output(&mut index(lab, &wanted, "index.key")?)?;
        ensure!(said.contains("pushed") && !said.contains("copy"), "{said}");
        ensure!(!output(&mut index(lab, &wanted, "index.key")?)?.contains("pushed"));
        run(&mut d7y_image(lab, "check", &wanted.reference)?)?;

        let node = lazy_node(lab, &mut cluster)?;
        let (started, _) = start(&node, &wanted, "first")?;
        ensure!(fs::read(started.rootfs.join(Files::name(33)))? == FILES.content(33));
        let received = node.peer.received()?.total();
        ensure!(received < image.blob_bytes() / 3, "{received} bytes");
        start(&node, &of_stranger, "stranger")?;
        ensure!(opened(&cluster, "published")? == 2);
        Ok(())
    })
}

#[test]
fn a_trace_from_ci_is_prefetched_by_a_cluster_that_has_never_run_the_image() -> Result<()> {
    in_lab(|ci| {
        let image = image(ci, "cat /data/003[345] >/dev/null; echo up", "gzip")?;
        let of_ci = Cluster::start(ci, UNLIMITED)?;
        let (built, runner) = (push(&of_ci, &image)?, node(&of_ci, ci, "runner", &[], &[])?);
        let with_trace = || {
            output(
                index(ci, &built, "index.key")?
                    .arg("--trace")
                    .env("D7Y_PEER__LOCAL__SOCKET", runner.peer.socket()),
            )
        };
        fails_with(with_trace(), "has no access trace")?;
        run(&mut index(ci, &built, "index.key")?)?;
        start(&runner, &built, "test")?.0.end();
        wait_until("the trace is published", || {
            Ok(with_trace()
                .is_ok_and(|said| said.contains("trace that reads") && said.contains("start pack")))
        })?;
        run(&mut d7y_image(ci, "check", &built.reference)?)?;

        [true, false].into_iter().try_for_each(|has_packs| {
            Lab::run(|lab| {
                fs::copy(ci.dir().join("index.key"), lab.dir().join("index.key"))?;
                let mut cluster = Cluster::start(lab, UNLIMITED)?;
                let (wanted, mut packs) = (push(&cluster, &image)?, Vec::new());
                for (layer, _) in &image.layers {
                    let (repository, tag) = (&wanted.reference.repository, layer.replace("sha256:", "d7y-"));
                    let [from, to] = [&of_ci, &cluster]
                        .map(|it| format!("docker://{}/{repository}:{tag}", it.registry.uncounted()));
                    copy_image(&from, &to)?;
                    packs.extend(pack_blobs(&from)?);
                }
                let (node, asked_for_pack) =
                    (lazy_node(lab, &mut cluster)?, Arc::new(AtomicBool::new(false)));
                let noted = asked_for_pack.clone();
                cluster.registry.counter.set_rule(Some(Arc::new(move |asked| {
                    let is_pack = asked.blob.as_ref().is_some_and(|blob| packs.contains(blob));
                    noted.fetch_or(is_pack, Ordering::Relaxed);
                    if is_pack && !has_packs { not_found() } else { Answer::Pass }
                })));
                Ctr.pull(&node.node, &wanted)?;
                wait_until("the traced files are on the node", || {
                    Ok(node.peer.received()?.total() > 3 << 20)
                })?;
                let (started, _) = start(&node, &wanted, "first")?;
                let received = node.peer.received()?.total();
                ensure!(received < image.blob_bytes() / 3, "{received} bytes");
                ensure!(asked_for_pack.load(Ordering::Relaxed));
                for number in 32..=36 {
                    ensure!(fs::read(started.rootfs.join(Files::name(number)))? == FILES.content(number));
                }
                Ok(())
            })
        })
    })
}

/// The digests of an artifact's blobs after its index.
fn pack_blobs(artifact: &str) -> Result<Vec<String>> {
    let manifest = output(&mut command("skopeo", ["inspect", "--raw", "--tls-verify=false", artifact]))?;
    let manifest: serde_json::Value = serde_json::from_str(&manifest)?;
    let blobs = manifest["layers"].as_array().into_iter().flatten().skip(1);
    Ok(blobs.filter_map(|blob| blob["digest"].as_str().map(str::to_owned)).collect())
}

/// 0.5.0 has published such a copy of every layer, in the same format.
#[test]
fn a_large_zstd_layer_gets_a_copy_and_survives_its_deletion() -> Result<()> {
    in_lab(|lab| {
        let (image, mut cluster) = (image(lab, "echo up", "zstd")?, Cluster::start(lab, UNLIMITED)?);
        let wanted = push(&cluster, &image)?;
        let said = output(&mut index(lab, &wanted, "index.key")?)?;
        ensure!(said.matches("pushed").count() == 2 && said.matches("a copy of").count() == 1, "{said}");

        let node = lazy_node(lab, &mut cluster)?;
        let (started, _) = start(&node, &wanted, "first")?;
        let is_right =
            |number| anyhow::Ok(fs::read(started.rootfs.join(Files::name(number)))? == FILES.content(number));
        ensure!(is_right(33)? && opened(&cluster, "published")? == 2);
        cluster.registry.counter.set_rule(Some(Arc::new(move |asked| match &asked.blob {
            Some(blob) if image.layers.iter().all(|(layer, _)| layer != blob) => not_found(),
            _ => Answer::Pass,
        })));
        ensure!(is_right(11)?);
        Ok(())
    })
}

#[test]
fn an_image_that_is_copied_without_its_indexes_is_read_whole_and_can_be_indexed_again() -> Result<()> {
    in_lab(|lab| {
        let (image, mut cluster) = (image(lab, "echo up", "gzip")?, Cluster::start(lab, UNLIMITED)?);
        let built = push(&cluster, &image)?;
        run(&mut index(lab, &built, "index.key")?)?;
        let promoted = cluster.registry.offer(&image, "production")?;
        let node = lazy_node(lab, &mut cluster)?;
        cluster.registry.counter.set_rule(None);
        let (started, _) = start(&node, &promoted, "first")?;
        ensure!(fs::read(started.rootfs.join(Files::name(33)))? == FILES.content(33));
        ensure!(opened(&cluster, "published")? == 0);
        let said = output(&mut index(lab, &promoted, "index.key")?)?;
        ensure!(said.matches("pushed").count() == 2, "{said}");
        Ok(())
    })
}

#[test]
fn immutable_tags_keep_their_indexes_and_fail_no_pipeline() -> Result<()> {
    in_lab(|lab| {
        let (image, cluster) = (image(lab, "echo up", "gzip")?, Cluster::start(lab, UNLIMITED)?);
        let (wanted, runner) = (push(&cluster, &image)?, node(&cluster, lab, "runner", &[], &[])?);
        let immutable = || {
            cluster.registry.counter.set_rule(Some(Arc::new(|asked| {
                let is_index = asked.method == Method::PUT && asked.path.contains("/manifests/d7y-");
                if is_index { Answer::Refuse(StatusCode::BAD_REQUEST, Vec::new()) } else { Answer::Pass }
            })));
        };
        immutable();
        ensure!(
            run(&mut index(lab, &wanted, "index.key")?).is_err(),
            "a refused first index did not fail the command"
        );
        cluster.registry.counter.set_rule(None);
        // As an earlier release with the same layers has done.
        run(&mut index(lab, &wanted, "index.key")?)?;
        immutable();
        start(&runner, &wanted, "test")?.0.end();
        let mut d7y = index(lab, &wanted, "index.key")?;
        d7y.arg("--trace").env("D7Y_PEER__LOCAL__SOCKET", runner.peer.socket());
        wait_until("the earlier index is kept", || {
            Ok(output(&mut d7y).is_ok_and(|said| said.contains("keeps its earlier index")))
        })?;
        run(&mut d7y_image(lab, "check", &wanted.reference)?)
    })
}

/// It reads a new file every 0.3 s, so its recording has no pause.
#[test]
fn a_container_that_keeps_reading_has_its_whole_trace_published() -> Result<()> {
    in_lab(|lab| {
        let script = "echo up; for f in /data/*; do cat $f >/dev/null; sleep 0.3; done; : >/done";
        let (image, cluster) = (image(lab, script, "gzip")?, Cluster::start(lab, UNLIMITED)?);
        let (wanted, runner) = (push(&cluster, &image)?, node(&cluster, lab, "runner", &[], &[])?);
        let (started, _) = start(&runner, &wanted, "busy")?;
        let traces = || fs::read_dir(runner.peer.store().join("traces")).map_or(0, Iterator::count);
        wait_until("the peer has a trace", || Ok(traces() > 0))?;
        ensure!(!started.rootfs.join("done").exists(), "the peer got no trace during the reads");
        let mut d7y = index(lab, &wanted, "index.key")?;
        run(d7y.arg("--trace").env("D7Y_PEER__LOCAL__SOCKET", runner.peer.socket()))?;
        let (repository, tag) = (&wanted.reference.repository, image.layers[1].0.replace("sha256:", "d7y-"));
        let packs = pack_blobs(&format!("docker://{}/{repository}:{tag}", cluster.registry.uncounted()))?;
        ensure!(packs.len() == 3, "40 MiB were read, and the start pack has {} parts", packs.len());
        Ok(())
    })
}
