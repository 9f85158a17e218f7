use super::super::section::{Measured, Run, Sizes};
use super::*;
use crate::bench::cloud::{COPIES, CPU_BUSY, MEGABYTES, SHARE};
use crate::bench::stages::{RATE, STAGES};
use crate::bench::{compare, volume};

/// All pages, written without earlier ones.
fn text(measured: &[Measured]) -> Result<String> {
    Ok(texts(Sources::new(measured, ""))?.concat())
}

fn section(section: Section, samples: &Samples) -> Measured {
    let commands = section.commands(
        LAYOUT,
        &Sizes { rounds: 3, shard_mib: 128, image_mib: 768, file_mib: 512, spread_mib: 200 },
    );
    let runs = commands.into_iter().map(|command| Run { command, samples: samples.clone() }).collect();
    Measured { section, conditions: "d7y 1.2.3 (abc)".into(), runs }
}

/// One round of these starts, in which d7y is slower than containerd.
fn slow_starts(starts: &[(&str, &str, &str, &str)]) -> Samples {
    let mut samples = Samples::new();
    samples.add(rows::IMAGE, &[("MB", 3700.0), ("layers", 5.0)]);
    samples.add(rows::NYDUS, &[(SECONDS, 60.0)]);
    for (step, baseline, ..) in starts {
        samples.add(*step, &[(SECONDS, 120.0), ("peak MiB", 100.0)]);
        samples.add(*baseline, &[(SECONDS, 100.0)]);
    }
    samples
}

#[test]
fn page_has_medians_with_their_spread_and_only_fair_comparisons_as_slower() -> Result<()> {
    let mut samples = Samples::new();
    for (first, warm) in [(30.0, 6.0), (20.0, 5.5), (40.0, 7.0)] {
        let steps = [
            (rows::PLAIN, 50.0),
            (rows::PLAIN_WARM, 5.0),
            (rows::FIRST, first),
            (rows::WARM, warm),
            (rows::NEW_NODE, 9.0),
        ];
        steps.into_iter().for_each(|(step, seconds)| samples.add(step, &[(SECONDS, seconds)]));
    }
    let other = Measured { conditions: "another commit".into(), ..section(Section::Files, &Samples::new()) };
    let measured = [section(Section::LargeImage, &samples), other];
    let page = text(&measured)?;
    for part in [
        "| First start in the cluster | pull | 30.0 | 50.0 | 0.60 | 0.40 | 0.80 |\n",
        "| Start on a new node | warm start | 9.0 | 5.0 | 1.80 | 1.80 | 1.80 |\n",
        "\n\n- With the large image: a first warm start (1.20 times a warm start).\n# Benchmarks",
        "| large-image | `rollout --image LAYOUT --nydus --rounds 3` | d7y 1.2.3 (abc) |\n| files | `fast ",
        "--rounds 3` | another commit |\n",
        STARTS_CHART,
    ] {
        assert!(page.contains(part), "{part:?} is not in {page}");
    }
    assert!(
        !page.contains('@')
            && !page.contains(MISSING)
            && !page.contains("A JVM job")
            && !page.contains(FILES_CHART),
        "{page}"
    );
    assert_eq!(
        charts(Sources::new(&measured, "")).iter().map(|(name, _)| *name).collect::<Vec<_>>(),
        [STARTS_CHART]
    );
    Ok(())
}

#[test]
fn file_ratios_agree_with_the_table_although_curl_has_slow_runs() -> Result<()> {
    let mut samples = Samples::new();
    for (curl, mount) in [(400.0, 100.0), (900.0, 80.0), (300.0, 125.0)] {
        for (step, speed) in
            [(CURL, 800.0), ("d7y get, no peer has it", 400.0), (CURL, curl), ("d7y mount", mount)]
        {
            for network in NETWORKS {
                samples.add(format!("{network}: {step}"), &[("MB/s", speed)]);
            }
        }
    }
    let measured = [section(Section::Files, &samples)];
    let (page, chart) = (text(&measured)?, charts(Sources::new(&measured, "")).remove(0).1);
    for part in ["| curl | 800 |", "| `d7y mount` | 100 |", "A file takes up to 8.00 times"] {
        assert!(page.contains(part), "{part:?} is not in {page}");
    }
    assert!(chart.contains(">2.00<") && chart.contains(">8.00<") && !chart.contains(">1.00<"), "{chart}");
    Ok(())
}

/// Three rounds on a machine whose speed drifts.
fn indexing_rounds() -> Samples {
    let mut samples = Samples::new();
    for (hash, busiest, all) in [(4.0, 4.4, 24.0), (5.0, 5.0, 35.0), (8.0, 9.6, 52.0)] {
        samples.add(SERIAL.0, &[(ALL, 5.0 * hash), (BUSIEST, 3.0 * hash)]);
        samples.add(HASH, &[(ALL, hash), (BUSIEST, hash)]);
        samples.add(PARALLEL.0, &[(ALL, all), (BUSIEST, busiest), (PEAK, 200.0)]);
    }
    samples
}

#[test]
fn indexing_has_the_ratios_of_each_round_and_the_memory_target() -> Result<()> {
    let page = text(&[section(Section::Indexing, &indexing_rounds())])?;
    for row in [
        "| Busiest thread with 16 workers / SHA-256 of the tar alone | 1.10 | 1.00 | 1.20 |",
        "| All threads with 16 workers / with 2 workers | 1.30 | 1.20 | 1.40 |",
        "| Busiest thread with 2 workers, s | 15.0 | 12.0 | 24.0 |",
        "| Peak MiB with 16 workers (target 640) | 200 | 200 | 200 |",
    ] {
        assert!(page.contains(row), "{row:?} is not in {page}");
    }
    Ok(())
}

/// Three rounds of these rows, of which the first is twice as fast as the others.
fn cloud_rounds(rows: &[(Row, &str)]) -> Samples {
    let mut samples = Samples::new();
    for (share, copies) in [(0.8, 1.0), (0.7, 1.02), (0.9, 1.0)] {
        for (at, (row, _)) in rows.iter().enumerate() {
            let seconds = if at == 0 { 10.0 } else { 20.0 };
            samples.add(
                row.name(),
                &[(MEGABYTES, 1074.0), (SECONDS, seconds), (SHARE, share), (COPIES, copies), (CPU_BUSY, 0.5)],
            );
        }
    }
    samples
}

/// Each row takes 20 s with a cold seed, and 5 s with a preheated one.
fn comparison_round() -> Samples {
    let mut samples = Samples::new();
    for (system, _) in comparison::SYSTEMS {
        let seeds = if system.has_seed() { &comparison::SEEDS[..] } else { &comparison::SEEDS[..1] };
        for (work, ((seed, _), seconds)) in
            system.works().iter().flat_map(|work| seeds.iter().zip([20.0, 5.0]).map(move |it| (work, it)))
        {
            let costs = [compare::ORIGIN, compare::REQUESTS, compare::CPU, compare::MEMORY, compare::DISK];
            let figures = costs.into_iter().zip([1.0, 2.0, 3.0, 4.0, 5.0]).chain([
                (SECONDS, seconds),
                (CPU_BUSY, 0.5),
                (compare::SEED_CPU, 6.0),
            ]);
            samples.add(compare::row(*work, system, *seed), &Vec::from_iter(figures));
        }
    }
    samples
}

#[test]
fn comparison_has_a_row_and_a_bar_for_each_seed() -> Result<()> {
    let measured = [section(Section::Comparison, &comparison_round())];
    let (page, chart) = (text(&measured)?, charts(Sources::new(&measured, "")).remove(0).1);
    for row in
        ["| aria2 | None | 20.0 |", "| dfget | Preheated | 5.0 | - | - | 1 | 2 | 6.0 | 3.0 | 4 | 5 | 0.50 |"]
    {
        assert!(page.contains(row), "{row:?} is not in {page}");
    }
    assert_eq!([">20.0 s<", ">5.0 s<"].map(|value| chart.matches(value).count()), [20, 13]);
    Ok(())
}

/// All sections, with d7y slower than each baseline.
fn all_slower() -> Vec<Measured> {
    let mut all = slow_starts(&STARTS);
    let others = [rows::COPIES, rows::SHARE, "new image", "seeded image", "new file"].map(String::from);
    for row in others.into_iter().chain(DAEMONS.map(|(daemon, _)| format!("{daemon}, after an image"))) {
        all.add(row, &[(RATIO, 2.0), ("copies", 1.0), ("RSS MiB", 100.0)]);
    }
    for (network, step) in downloads() {
        all.add(format!("{network}: {step}"), &[("MB/s", if step == CURL { 2000.0 } else { 1000.0 })]);
    }
    boot::NODES.into_iter().for_each(|(kind, _)| all.add(kind, &[(boot::PULL, 10.0), (boot::OUTPUT, 40.0)]));
    for (kind, _) in volume::PODS {
        all.add(kind, &[(SECONDS, 20.0), (volume::OF_LINK, 1.5), (COPIES, 1.0)]);
    }
    STAGES.into_iter().for_each(|stage| all.add(stage, &[(RATE, 2.0)]));
    let measured = Section::value_variants().iter().map(|&name| {
        let samples = match name {
            Section::RoundTrip | Section::Jvm | Section::SlowLinks => {
                slow_starts(&[STARTS[0], STARTS[1], STARTS[8]])
            }
            Section::SmallLayers => slow_starts(&[&STARTS[..4], &STARTS[6..11]].concat()),
            Section::Indexing => indexing_rounds(),
            Section::Comparison => comparison_round(),
            Section::CloudFiles => cloud_rounds(&cloud::ROWS[..6]),
            Section::CloudNodes => cloud_rounds(&cloud::ROWS[1..6]),
            Section::CloudImage => cloud_rounds(&cloud::ROWS[6..]),
            _ => all.clone(),
        };
        Measured { conditions: "c".repeat(160), ..section(name, &samples) }
    });
    measured.collect()
}

#[test]
fn page_leads_with_the_cloud_network() -> Result<()> {
    let page = text(&all_slower())?;
    assert_eq!(page.lines().find(|line| line.starts_with("## ")), Some("## A cloud's network"));
    for part in [
        "Each node fetches 1074 MB.\n",
        "| Mount, new shards | 20.0 | 0.80 | 0.70 | 0.90 | 1.02 | 0.50 |\n",
        "- On the cloud network, a model takes up to 2.00 times as long as with aria2.\n",
        "- On the cloud network, a start takes up to 2.00 times as long as with containerd.\n",
    ] {
        assert!(page.contains(part), "{part:?} is not in {page}");
    }
    Ok(())
}

#[test]
fn any_one_section_is_rewritten_and_the_others_keep_their_figures_and_commits() -> Result<()> {
    let earlier = text(&all_slower())?;
    for (at, &name) in Section::value_variants().iter().enumerate() {
        let mut samples = slow_starts(&STARTS[..1]);
        samples.add(rows::NYDUS, &[(SECONDS, 20.0)]);
        samples.add(rows::FIRST, &[(SECONDS, 120.0)]);
        let mut all = all_slower();
        all[at] = section(name, &samples);
        let rewritten = texts(Sources::new(&all[at..=at], &earlier))?.concat();
        assert_eq!(rewritten, text(&all)?, "{name:?}");
        assert_ne!(rewritten, earlier, "{name:?}");
    }
    Ok(())
}

#[test]
fn page_fits_even_if_d7y_is_always_slower() -> Result<()> {
    let page = text(&all_slower())?;
    let headings = |text: &str| text.lines().filter(|line| line.starts_with('#')).count();
    assert_eq!(headings(&page), headings(&TEMPLATES.concat()), "{page}");
    assert!(page.contains("| Python, 500 Mbit/s | New node | 120.0 | 60.0 | 2.00 | - | - |"), "{page}");
    for part in
        ["| CUDA | New node |", "| First start in the cluster | tuned pull |", "A file takes up to 2.00"]
    {
        assert!(page.contains(part), "{part:?} is not in {page}");
    }
    assert!(page.contains("- A first start in the cluster takes up to 2.00 times as long"), "{page}");
    Ok(())
}
