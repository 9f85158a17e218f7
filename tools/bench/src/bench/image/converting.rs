//! An image's layers as EROFS in zstd, from registry to registry: by d7y, and by mkfs.erofs with the programs that it needs beside it.

use anyhow::Result;

use super::{Options, Pair, in_turns, seconds};
use d7y_rig::client::Reference;
use d7y_rig::command::{command, output, run};
use d7y_rig::convert::d7y_image;
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::registry::Registry;

/// With mkfs.erofs, the blob's URL, and a file. The digests are the blob's and the new diff id; the tar's is not checked.
const ONE_LAYER: &str = r#"set -o pipefail
curl -fsS "$1" | tee >(openssl sha256 >&2) | "$0" --quiet --tar=f --ungzip --aufs --sort=none -Enoinline_data "$2"
tee >(openssl sha256 >&2) <"$2" | zstd -3 -q >"$2.zst""#;

pub fn measure(lab: &Lab, image: &Image, options: &Options) -> Result<Vec<Pair>> {
    if !output(&mut command(&options.mkfs_erofs, ["--help"])).is_ok_and(|help| help.contains("--ungzip")) {
        println!(
            "    left out: {} reads no tars; name one of 1.8 or later with --mkfs-erofs",
            options.mkfs_erofs.display()
        );
        return Ok(Vec::new());
    }
    let registry = Registry::start(lab)?;
    let pushed: Reference = registry.push(&image.layout, &image.tag, "plain")?.parse()?;
    let plain = Reference { registry: registry.uncounted(), ..pushed };
    // A repository that has the blobs would be spared them.
    let used = std::cell::Cell::new(0);
    let repository = || format!("converted{}", used.replace(used.get() + 1));
    let by_d7y = || {
        let converted = Reference { repository: repository(), ..plain.clone() };
        run(d7y_image(lab, "convert", &plain)?.args([&converted.to_string(), "--format", "erofs"]))
    };
    let by_mkfs = || {
        let (file, repository) = (lab.dir().join("layer"), repository());
        image.layers.iter().try_for_each(|(digest, _)| {
            let url = format!("http://{}/v2/plain/blobs/{digest}", plain.registry);
            run(command("bash", ["-ec", ONE_LAYER]).arg(&options.mkfs_erofs).arg(url).arg(&file))?;
            registry.put(&file.with_extension("zst"), &repository).map(drop)
        })
    };
    let [d7y, mkfs] = in_turns(options.rounds, [&|| seconds(by_d7y), &|| seconds(by_mkfs)])?;
    Ok(vec![(("converting, s", d7y), ("mkfs.erofs and zstd", mkfs))])
}
