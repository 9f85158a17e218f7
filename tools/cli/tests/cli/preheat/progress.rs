//! The figures and the note of a job that is running.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_layer_shows_its_bytes_its_rate_and_the_time_left() {
    let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_ustar());
    let noise = Vec::from_iter((0..1_u32 << 19).flat_map(|number| Sha256::digest(number.to_le_bytes())));
    header.set_mode(0o644);
    header.set_size(noise.len() as u64);
    tar.append_data(&mut header, "file", &noise[..]).unwrap();
    let (registry, tar) = (FakeRegistry::start().await, tar.into_inner().unwrap());
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
    gzip.write_all(&tar).unwrap();
    let (diff_id, blob) = (Sha256Digest(Sha256::digest(&tar).into()), gzip.finish().unwrap());
    let layer = LayerRef { diff_id, compression: Compression::Gzip, ..registry.add_blob("app", blob) };
    registry.add_image("app", "1", std::slice::from_ref(&layer));
    registry.always(Turn::Drip(50_000));
    let (site, image) = (Site::start().await, format!("{}/app:1", registry.host()));
    site.check(&[&image, "--scope", "all-peers", "--wait=false"], 0, &[]);

    let job = site.wait("jobs/1", |job| job["progress"]["seconds_left"].as_u64() > Some(0)).await;
    let [done, total, rate, left] = ["bytes_done", "bytes_total", "bytes_per_second", "seconds_left"]
        .map(|name| job["progress"][name].as_u64().unwrap());
    assert!(done > 0 && total == layer.size && left == (total - done).div_ceil(rate), "{job}");

    let job = site.json(&["--cancel", "1"]);
    assert!(job["outcome"] == "stopped" && job["progress"]["bytes_per_second"].is_null(), "{job}");
    assert!(job["duration_ms"].as_u64() > Some(0), "{job}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_says_that_it_waits_for_a_silent_registry() {
    let (registry, _) = registry_with_app().await;
    let (site, image) = (Site::start().await, format!("{}/app:1", registry.host()));
    registry.always(Turn::StallHead);
    site.check(&[&image, "--scope", "all-peers", "--wait=false"], 0, &[]);
    let job = site.wait("jobs/1", |job| job["note"] != "").await;
    assert_eq!(job["note"], "waiting for the registry to answer");
    assert!(job["outcome"] == "running" && job["progress"]["bytes_done"].is_null(), "{job}");
}
