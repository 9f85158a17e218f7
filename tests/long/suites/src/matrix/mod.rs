//! `cargo xtask matrix`: every format, with both drivers and as a merged disk, against what other programs make of the same images.
//!
//! Each format has a lab of its own: layers of several formats have one diff id, and a node that had one would not look at the next.
//!
//! Every file is compared with what umoci, containerd or nydusd produce. SOCI and Nydus 3 use the stored files in
//! `proto/image/tests/foreign`.

mod corpus;
mod formats;
mod reads;

use std::fmt;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use clap::builder::PossibleValuesParser;

use d7y_rig::client::vm::{self, Snapshots};
use d7y_rig::client::{Ctr, Reference, Wanted};
use d7y_rig::cluster::{Cluster, D7yNode, Extra};
use d7y_rig::compare::{self, Tree};
use d7y_rig::convert::Converter;
use d7y_rig::dice::Dice;
use d7y_rig::host::Link;
use d7y_rig::image::recipe::REAL;
use d7y_rig::image::{Image, obtain_tagged};
use d7y_rig::lab::Lab;
use d7y_rig::lie::Lie;
use d7y_rig::metrics::Samples;
use d7y_rig::node::{Node, Snapshotter};
use d7y_rig::nydusd;
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::table::Table;
pub use formats::ImageFormat;
use formats::Oracle;

/// Compare what containers see of each format, with both drivers, with what other programs unpack
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Generated layers
    #[arg(long, default_value_t = 300)]
    pub layers: u32,
    /// Decides what they hold, and what is read
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Images of Debian packages, built once; none if no name follows
    #[arg(long, num_args = 0.., value_delimiter = ',', default_values = REAL.tags(),
        value_parser = PossibleValuesParser::new(REAL.tags()))]
    pub real: Vec<String>,
    /// Formats whose trees are compared; if no name follows, the images are only built
    #[arg(long, value_enum, num_args = 0.., value_delimiter = ',', default_values_t = ImageFormat::value_variants().to_vec())]
    pub formats: Vec<ImageFormat>,
    /// Those of them that are also read at random while peers die; none if no name follows
    #[arg(long, value_enum, num_args = 0.., value_delimiter = ',', default_values_t = ImageFormat::value_variants().to_vec())]
    pub reads: Vec<ImageFormat>,
}

/// Values of the snapshotter's `driver`.
const DRIVERS: [&str; 2] = ["erofs", "fuse"];

/// The comparisons that were made, and those that failed.
#[derive(Default)]
pub struct Findings {
    /// Format, driver, oracle; and the paths that were compared.
    cells: Vec<([String; 3], usize)>,
    /// Images of which the format's own reader shows paths that umoci did not before their conversion; it alone judges them.
    changed_by_converter: u32,
    pub faults: Vec<String>,
}

/// An image, and what umoci makes of it.
struct Sample {
    image: Image,
    unpacked: Tree,
}

/// # Errors
/// Something differs, or cannot be made.
pub fn run(options: &Options) -> Result<()> {
    let findings = play(&Lab::open(Places::find()?)?, options)?;
    println!("\n{findings}");
    ensure!(findings.faults.is_empty(), "{} faults", findings.faults.len());
    Ok(())
}

/// Goes through all formats, also after one has failed.
///
/// # Errors
/// The images cannot be made; what goes wrong after that is among the findings.
pub fn play(lab: &Lab, options: &Options) -> Result<Findings> {
    let images = step("build the images", || images(lab, options))?;
    let mut findings = Findings::default();
    if options.formats.is_empty() {
        return Ok(findings);
    }
    let unpack = |image: Image| Ok(Sample { unpacked: compare::unpacked(lab, &image)?, image });
    let samples: Vec<Sample> = step("unpack them with umoci", || images.into_iter().map(unpack).collect())?;
    for &format in &options.formats {
        let played = step(&format.to_string(), || {
            let lab = Lab::open(lab.places.clone())?;
            lab.keep_logs(play_format(&lab, format, &samples, options, &mut findings))
        });
        d7y_rig::interrupt::wait_if_interrupted();
        if let Err(error) = played {
            findings.fail(format!("{error:#}"));
        }
    }
    Ok(findings)
}

/// The first is the one for random reads.
fn images(lab: &Lab, options: &Options) -> Result<Vec<Image>> {
    let mut images = vec![reads::image(lab)?];
    images.extend(corpus::images(lab, options.layers, Dice::new(options.seed))?);
    images.extend(obtain_tagged(lab, &REAL, &options.real)?);
    Ok(images)
}

fn play_format(
    lab: &Lab,
    format: ImageFormat,
    samples: &[Sample],
    options: &Options,
    findings: &mut Findings,
) -> Result<()> {
    let (mut cluster, converter) = (Cluster::start(lab, Link(None))?, Converter::start(lab)?);
    if format == ImageFormat::Published {
        let trust = format!("--set=indexTrust.publishedAt=[{}]", cluster.registry.name());
        cluster.seed.service.restart_with(lab, &[trust])?;
    }
    let start = |name: &str, driver: &str| {
        let mut extra = on_demand(driver, &[]);
        if format == ImageFormat::Erofs {
            extra.containerd =
                lab.places.containerd_2().context("EROFS layers need containerd 2.x, which needs Go")?;
        }
        cluster.node(lab, name, Link(None), &extra)
    };
    let nodes = DRIVERS.map(|driver| start(driver, driver));
    let mut nodes = nodes.into_iter().collect::<Result<Vec<_>>>()?;
    let vm_host = start("disk", DRIVERS[0])?;
    let mut converted = Vec::new();
    for (number, sample) in samples.iter().enumerate() {
        let plain = cluster.registry.push_as(&sample.image, "plain", &number.to_string())?.parse()?;
        let image = format.make(lab, &converter, &plain)?;
        let mut expected = Vec::new();
        for &oracle in format.oracles() {
            let tree = match oracle {
                Oracle::Umoci => sample.unpacked.clone(),
                Oracle::Containerd => by_containerd(converter.node(), &image)?,
                Oracle::Nydusd => nydusd::tree(lab, &image)?,
            };
            expected.push((oracle, tree));
        }
        if let [(_, before), (_, after)] = &expected[..]
            && format.may_be_unfaithful()
            && keeps_more(before, after)
        {
            findings.changed_by_converter += 1;
            expected.remove(0);
        }
        let disk = merged_disk(&vm_host.node, &image, &format!("disk{number}"))?;
        for (driver, node) in DRIVERS.iter().zip(&nodes) {
            let held = Ctr.hold(&node.node, &lazily(&image), &format!("{driver}{number}"))?;
            let (seen, mut except) = (Tree::scan(&held.rootfs)?, compare::made_by_runtime(&held.rootfs)?);
            let cell = [format.to_string(), (*driver).to_owned(), "merged disk".to_owned()];
            findings.add(cell, &sample.image, &compare::trees(&disk, &seen, &except));
            except.extend(format.adds().iter().map(|name| name.as_bytes().to_vec()));
            for (oracle, tree) in &expected {
                let cell = [format.to_string(), (*driver).to_owned(), format!("{oracle:?}")];
                findings.add(cell, &sample.image, &compare::trees(tree, &seen, &except));
            }
        }
        converted.push(image);
    }
    nodes.iter().try_for_each(left_nothing_to_containerd)?;
    format.was_read_as_itself(&cluster.seed)?;
    if options.reads.contains(&format) {
        // The seed is to be the only one that has the right bytes.
        nodes[1].peer.service.daemon.kill()?;
        vm_host.peer.service.daemon.kill()?;
        let lie = Lie::begin(nodes[0].peer.store())?;
        for driver in DRIVERS {
            // After a complaint the scheduler may stop offering the liar, until it has a new session.
            nodes[0].peer.service.restart_with(lab, &[])?;
            reads::under_faults(lab, &mut cluster, driver, &converted[0], options.seed).context(driver)?;
            let cell = [format.to_string(), driver.to_owned(), "random reads".to_owned()];
            findings.count(cell, reads::FILES.count as usize);
        }
        lie.end()?;
    }
    Ok(())
}

/// True when a tree has all paths of another, and more.
fn keeps_more(before: &Tree, after: &Tree) -> bool {
    before.entries.len() < after.entries.len()
        && before.entries.keys().all(|path| after.entries.contains_key(path))
}

/// The settings of a node that fetches only what is read.
fn on_demand(driver: &str, peer: &[&str]) -> Extra {
    let set = |settings: &[&str]| settings.iter().map(|setting| format!("--set={setting}")).collect();
    Extra {
        peer: set(&[peer, &["fetch.background=false"]].concat()),
        snapshotter: set(&[&format!("driver={driver}"), "trace.window=0s", vm::RUNTIMES]),
        ..Extra::default()
    }
}

fn lazily(image: &Reference) -> Wanted {
    Wanted { reference: image.clone(), snapshotter: Snapshotter::D7y }
}

/// The tree of an image's merged disk, as the host's kernel reads it.
fn merged_disk(node: &Node, image: &Reference, container: &str) -> Result<Tree> {
    let mounts = Snapshots::of(node).create(&lazily(image), vm::LAYER_DISK, container)?;
    Tree::scan(&vm::mounted_disk(&mounts)?)
}

fn by_containerd(node: &Node, image: &Reference) -> Result<Tree> {
    let wanted = Wanted { reference: image.clone(), snapshotter: Snapshotter::Overlayfs };
    Tree::scan(&Ctr.hold(node, &wanted, &format!("oracle{}", image.tag))?.rootfs)
}

fn left_nothing_to_containerd(node: &D7yNode) -> Result<()> {
    let samples = Samples::of(node.snapshotter.address())?;
    let [all, lazy] =
        [&[][..], &[("outcome", "Lazy")]].map(|labels| samples.sum("d7y_snapshotter_prepares_total", labels));
    ensure!(lazy > 0.0 && lazy == all, "{lazy} of {all} layers were lazy on {}", node.node.host.name);
    Ok(())
}

impl Findings {
    fn add(&mut self, cell: [String; 3], image: &Image, report: &compare::Report) {
        if !report.is_equal() {
            self.fail(format!("{}, {}: {report}", cell.join(", "), image.layout.display()));
        }
        self.count(cell, report.compared);
    }

    /// Also prints the fault at once, because a format takes minutes and an interrupted run prints no summary.
    fn fail(&mut self, fault: String) {
        eprintln!("FAILED {fault}");
        self.faults.push(fault);
    }

    fn count(&mut self, cell: [String; 3], paths: usize) {
        match self.cells.iter_mut().find(|(known, _)| *known == cell) {
            Some((_, sum)) => *sum += paths,
            None => self.cells.push((cell, paths)),
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new(&["format", "driver", "oracle", "paths"]);
        for (cell, paths) in &self.cells {
            table.row([&cell[..], &[paths.to_string()]].concat());
        }
        write!(f, "{table}")?;
        if self.changed_by_converter > 0 {
            let images = self.changed_by_converter;
            writeln!(
                f,
                "nydus-image has changed {images} images, as nydusd shows: umoci does not judge them"
            )?;
        }
        self.faults.iter().try_for_each(|fault| writeln!(f, "FAILED {fault}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn difference_is_printed_when_it_is_found() {
        let printed = crate::stderr_of(|| {
            let image = Image {
                layout: "random0".into(),
                tag: String::new(),
                digest: String::new(),
                layers: Vec::new(),
            };
            let report = compare::Report {
                compared: 1,
                differences: vec!["/a is missing".into()],
                ..Default::default()
            };
            Findings::default().add(["gzip", "fuse", "Umoci"].map(str::to_owned), &image, &report);
        });
        assert!(
            printed.starts_with("FAILED gzip, fuse, Umoci") && printed.contains("/a is missing"),
            "{printed}"
        );
    }
}
