//! The tables and the chart of `bench compare`.

use clap::ValueEnum;

use super::chart::{Bar, Group, svg};
use super::markdown::{cell, number, table};
use crate::bench::cloud::{MEGABYTES, SECONDS};
use crate::bench::compare::waits::fastest;
use crate::bench::compare::{Form, IMAGE, MODEL, ORIGIN, Seed, System, Work, preparation};
use crate::bench::figures::Samples;

fn name(system: System) -> &'static str {
    match system {
        System::Warm => "containerd, image on the node",
        System::ContainerdDefault => "containerd",
        System::Containerd => "containerd, tuned",
        System::Dragonfly => "containerd through Dragonfly",
        System::Nydus => "Nydus through Dragonfly",
        System::NydusOnDemand => "Nydus through Dragonfly, no prefetch",
        System::NydusListedShared => "Nydus through Dragonfly, prefetch list",
        System::NydusAloneWithPrefetch => "Nydus",
        System::NydusAlone => "Nydus, no prefetch",
        System::NydusListed => "Nydus, prefetch list",
        System::D7y => "d7y",
        System::D7yIndexed => "d7y, indexed in CI",
        System::D7yTraced => "d7y, indexed in CI with a trace",
        System::D7yConverted => "d7y on the Nydus image",
        System::Aria2 => "aria2",
        System::Dfget => "dfget",
        System::D7yGet => "d7y get",
        System::Aria2Memory => "aria2, into memory",
        System::D7yMount => "d7y mount",
    }
}

/// One row for each system that was measured, and two columns for each work: its time, and the origin's bytes.
pub fn results(samples: &Samples, works: &[(Work, &str)]) -> String {
    let rows = System::value_variants().iter().filter_map(|&system| {
        let cells = works.iter().map(|&(work, _)| {
            let row = &system.row(work, Seed::Cold);
            Some(format!("{} | {:.0}", cell(samples.spread(row, SECONDS)?), samples.median(row, ORIGIN)?))
        });
        let cells: Vec<_> = cells.collect();
        cells.first()?.as_ref()?;
        let cells = cells.iter().map(|cell| cell.as_deref().unwrap_or("- | -"));
        Some(format!("{} | {}", name(system), cells.collect::<Vec<_>>().join(" | ")))
    });
    let titles: String = works.iter().map(|(_, title)| format!(" | {title}, s | Origin, MB")).collect();
    let size = match samples.median(IMAGE, MEGABYTES) {
        Some(size) => format!("The image has {size:.0} MB."),
        None => format!("The model has {:.0} MB.", samples.median(MODEL, MEGABYTES).unwrap_or_default()),
    };
    let steps = [
        (Form::Nydus, "Its conversion for Nydus"),
        (Form::Indexed, "`d7y image index`"),
        (Form::Traced, "Indexing it with a trace"),
    ];
    let steps = steps.into_iter().filter_map(|(form, step)| {
        let of = |column| samples.median(&preparation(form), column);
        Some(format!(
            " {step} takes {} s and adds {:.0} MB to the registry.",
            number(of(SECONDS)?),
            of(MEGABYTES)?
        ))
    });
    let times = table(&format!("System{titles}"), rows);
    format!("{size}{}\n\n{times}", steps.collect::<String>())
}

/// Each group has d7y as it ships, and the fastest row of each kind of rival.
pub fn chart(image: &Samples, model: &Samples) -> String {
    use System::*;
    let containerd = [ContainerdDefault, Containerd];
    let lazy =
        [Dragonfly, Nydus, NydusOnDemand, NydusListedShared, NydusAloneWithPrefetch, NydusAlone, NydusListed];
    let starts: [&[System]; 3] = [&containerd, &lazy, &[D7y]];
    let group = |title, samples, work, kinds: &[&[System]]| Group {
        title,
        bars: kinds.iter().filter_map(|systems| bar(samples, work, systems)).collect(),
    };
    svg(&[
        group("PyTorch with CUDA: the first start in a cluster", image, Work::Image, &starts),
        group("The same image on a new node", image, Work::NewNode, &starts),
        group(
            "A new model on eight nodes, read into memory (at a hundredth of real sizes and rates)",
            model,
            Work::Model,
            &[&[Aria2Memory], &[D7yMount]],
        ),
        group("The same model, downloaded to a directory", model, Work::Model, &[&[Aria2, Dfget], &[D7yGet]]),
    ])
}

fn bar(samples: &Samples, work: Work, systems: &[System]) -> Option<Bar> {
    let best = fastest(samples, work, systems.iter().copied())?;
    Some(Bar { label: name(best.system), is_d7y: best.system.is_d7y(), seconds: best.seconds })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Samples {
        let mut samples = Samples::new();
        samples.add(IMAGE, &[(MEGABYTES, 150.0)]);
        samples.add(preparation(Form::Nydus), &[(SECONDS, 9.0), (MEGABYTES, 140.0)]);
        for (system, work, seconds) in [
            (System::NydusListed, Work::Image, 2.0),
            (System::Nydus, Work::Image, 4.0),
            (System::Nydus, Work::NewNode, 3.0),
            (System::D7y, Work::Image, 5.0),
            (System::D7y, Work::Image, 7.0),
            (System::D7y, Work::NewNode, 0.5),
        ] {
            samples.add(system.row(work, Seed::Cold), &[(SECONDS, seconds), (ORIGIN, 10.0)]);
        }
        samples
    }

    #[test]
    fn the_table_has_each_measured_system_with_its_spread_and_the_conversion() {
        let text = results(&samples(), &[(Work::Image, "A"), (Work::NewNode, "B")]);
        for part in [
            "for Nydus takes 9.0 s and adds 140 MB",
            "| Nydus, prefetch list | 2.0 (2.0–2.0) | 10 | - | - |",
            "| d7y | 6.0 (5.0–7.0) | 10 | 0.50 (0.50–0.50) | 10 |",
        ] {
            assert!(text.contains(part), "{part} is not in {text}");
        }
        assert!(!text.contains("containerd"));
    }

    #[test]
    fn the_chart_shows_the_fastest_rival_also_if_it_has_no_seed() {
        let svg = chart(&samples(), &Samples::new());
        assert_eq!((svg.matches(">Nydus, prefetch list<").count(), svg.matches("Dragonfly").count()), (2, 0));
        assert_eq!(svg.matches(r#"width="440""#).count(), 2, "each group's longest bar fills the width");
    }
}
