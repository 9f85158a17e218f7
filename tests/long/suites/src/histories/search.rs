//! Generates a history from a seed, and shortens one that shows a difference.

use super::model::{Model, Namespace, State};
use super::step::{Extent, Fill, Health, PROBE, Step, Tool};
use d7y_rig::dice::Dice;

/// How often each kind of step is chosen, where it is possible.
const WEIGHTS: &str = "Pull:8 Run:12 Read:5 Settle:2 Registry:4 Disk:3 Cancel:2 Write:3 Stop:3 Start:12 Pause:3 \
    Resume:12 Remove:3 RemoveImage:2 Prune:1 Tag:3 Commit:10 Save:3 Load:1 Push:8 Switch:1 Status:3 MoveTag:3 \
    DeleteTag:1 StopSeed:1 StartSeed:3 WipeSeed:1 Restart:3 RestartDuring:2 Idle:1";

/// Every history has the first kinds of [`WEIGHTS`]. It lacks a third of the others, so that rare orders come up more often.
const ESSENTIAL: usize = 4;

/// So many random steps, followed by the [`ending`].
pub fn generate(seed: u64, steps: usize) -> Vec<Step> {
    let (mut dice, mut model, mut history) = (Dice::new(seed), Model::default(), Vec::new());
    let all: Vec<Step> =
        Step::all().into_iter().filter(|step| !matches!(step, Step::Run(_, _, PROBE))).collect();
    let mut kinds: Vec<Vec<Step>> = Vec::new();
    for (number, (verb, weight)) in WEIGHTS.split(' ').filter_map(|kind| kind.split_once(':')).enumerate() {
        if number < ESSENTIAL || dice.below(3) > 0 {
            let kind = all.iter().copied().filter(|step| step.verb() == verb).collect();
            kinds.extend(std::iter::repeat_n(kind, weight.parse().expect("a weight is a number")));
        }
    }
    // Tiny images are complete at once, unless a fault holds their downloads back.
    let openings = [Step::Registry(Health::Slow), Step::Disk(Fill::Crowded)];
    history.extend(openings.into_iter().filter(|step| dice.below(3) == 0 && model.take(*step).is_some()));
    let mut subject = None;
    while history.len() < steps {
        let kind = dice.below(kinds.len() as u32) as usize;
        let mut choices = match (history.last().copied(), dice.below(4)) {
            (Some(Step::Pull(tool, name)), 0) => vec![Step::Status(tool, name)],
            (Some(Step::Pull(tool, name)), 1) => (0..PROBE).map(|slot| Step::Run(tool, name, slot)).collect(),
            _ => kinds[kind].clone(),
        };
        dice.shuffle(&mut choices);
        // Half of the steps stay with the last image, whose download may still be under way.
        if dice.below(2) == 0 {
            choices.sort_by_cached_key(|step| model.clone().take(*step).and_then(|it| it.subject) != subject);
        }
        if let Some((step, expected)) = choices.into_iter().find_map(|step| Some((step, model.take(step)?))) {
            history.push(step);
            subject = expected.subject.or(subject);
        }
    }
    history.extend(ending(&model));
    possible(&history)
}

/// Lets the downloads finish, and then uses every container and image without registry and seed.
fn ending(model: &Model) -> Vec<Step> {
    let mut steps = vec![Step::Settle, Step::Registry(Health::Down), Step::StopSeed];
    for (slot, container) in &model.containers {
        steps.extend((container.state == State::Stopped).then_some(Step::Start(*slot)));
        steps.push(Step::Read(*slot, Extent::All));
    }
    for (namespace, name) in model.images.keys().copied() {
        let tool = if namespace == Namespace::User { Tool::Nerdctl } else { Tool::Cri };
        steps.extend([Step::Run(tool, name, PROBE), Step::Read(PROBE, Extent::All), Step::Remove(PROBE)]);
        steps.extend((namespace == Namespace::User).then_some(Step::Save(Tool::Ctr, name)));
    }
    steps.extend([Step::Registry(Health::Up), Step::StartSeed, Step::Clear]);
    steps
}

/// Drops the steps that are impossible where they stand.
pub fn possible(history: &[Step]) -> Vec<Step> {
    let mut model = Model::default();
    history.iter().copied().filter(|step| model.take(*step).is_some()).collect()
}

/// Removes steps from a history whose last step shows a difference, for as long as `still_differs` says that it stays.
pub fn shrink(mut history: Vec<Step>, mut still_differs: impl FnMut(&[Step]) -> bool) -> Vec<Step> {
    let mut attempt = |history: &mut Vec<Step>, fewer: Vec<Step>| {
        let fewer = possible(&fewer);
        if fewer.len() < history.len() && fewer.last() == history.last() && still_differs(&fewer) {
            *history = fewer;
        }
    };
    // Each attempt needs a new cluster, so the likeliest cut comes first: the steps about other images.
    let mut model = Model::default();
    let subjects: Vec<_> = history.iter().map(|step| model.take(*step).and_then(|it| it.subject)).collect();
    let related = history.iter().zip(&subjects).filter(|(_, it)| it.is_none() || subjects.last() == Some(it));
    let related = related.map(|(step, _)| *step).collect();
    attempt(&mut history, related);
    let mut size = history.len() / 2;
    while size > 0 {
        let mut end = history.len() - 1;
        while end > 0 {
            let start = end.saturating_sub(size);
            let fewer = [&history[..start], &history[end..]].concat();
            attempt(&mut history, fewer);
            end = start;
        }
        size = if size == 1 { 0 } else { size.div_ceil(2) };
    }
    history
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::step::{parse, text};
    use super::*;

    #[test]
    fn seeds_repeat_their_histories_and_reach_every_kind_of_step() {
        assert_eq!(generate(1, 40), generate(1, 40));
        assert_eq!(parse(&text(&generate(2, 40))).unwrap(), generate(2, 40));
        let verbs = |steps: Vec<Step>| steps.into_iter().map(Step::verb).collect::<BTreeSet<_>>();
        assert_eq!(verbs((0..60).flat_map(|seed| generate(seed, 40)).collect()), verbs(Step::all()));
    }

    #[test]
    fn shrinking_keeps_the_cause_and_what_it_needs() {
        let history = "Pull(Cri,Large) Idle Pull(Ctr,Small) WipeSeed Run(Cri,Large,1) Run(Ctr,Small,0) Stop(1) Read(0,All)";
        let shortened = shrink(parse(history).unwrap(), |steps| steps.contains(&Step::WipeSeed));
        assert_eq!(text(&shortened), "Pull(Ctr,Small) WipeSeed Run(Ctr,Small,0) Read(0,All)");
    }
}
