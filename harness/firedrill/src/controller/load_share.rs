//! Divides a system's load between the controller and its generator pods.

use firedrill_backend::journal::unique_run;
use firedrill_core::base::{RATE_MIN, Rate};
use firedrill_core::history::Class;
use firedrill_system::SystemKind;
use firedrill_workload::{LoadSpec, ScheduleSpec};
use serde::{Deserialize, Serialize};

use crate::plan::Plan;

/// The part of a system's load that one generator pod sends.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoadShare {
    /// The name of the built-in client.
    pub client: String,
    /// The loads, at this generator's rate and without probes.
    pub loads: Vec<LoadSpec>,
    /// Unique among the run's systems and generators. It keeps their operation IDs distinct.
    pub number: u16,
    /// The seed of its random streams.
    pub seed: u64,
}

/// Returns the loads that the controller sends to system number `index`, and the shares of its generators.
pub(super) fn split(plan: &Plan, index: u16) -> (Vec<LoadSpec>, Vec<LoadShare>) {
    let system = &plan.systems[usize::from(index)];
    let mut own: Vec<LoadSpec> = plan
        .loads
        .iter()
        .filter(|it| it.system == system.name)
        .cloned()
        .collect();
    let (count, client, is_attached) = match &system.kind {
        SystemKind::Command(it) => (
            // A driver's generators hold its sessions, and the controller keeps the schedule.
            it.generators.filter(|_| it.driver.is_none()).unwrap_or(0),
            it.client.map_or("", firedrill_system::ClientKind::name),
            it.pods.is_some() || !it.attach.is_empty() || !it.use_existing.is_empty(),
        ),
        _ => (0, "", false),
    };
    // Every run uses the same item IDs, so an earlier run's items would hide lost writes.
    if is_attached
        && own
            .iter()
            .any(|load| [Class::Put, Class::Register, Class::Send].contains(&load.class))
    {
        let scope = format!("{}-", unique_run("run"));
        for load in &mut own {
            load.request.get_or_insert_default().key_scope.clone_from(&scope);
        }
    }
    for load in &mut own {
        divide(&mut load.schedule, f64::from(count) + 1.0);
    }
    let share = |generator: u16| {
        let number = (generator << 8) | index;
        LoadShare {
            client: client.to_owned(),
            loads: own.iter().cloned().map(|it| LoadSpec { probe: None, ..it }).collect(),
            number,
            seed: plan.seed.wrapping_add(u64::from(number) << 32),
        }
    };
    let shares = (1..=count).map(share).collect();
    (own, shares)
}

fn divide(schedule: &mut ScheduleSpec, parts: f64) {
    let rates = match schedule {
        ScheduleSpec::Constant(rate) | ScheduleSpec::Poisson(rate) => vec![rate],
        ScheduleSpec::Ramp(ramp) => vec![&mut ramp.from, &mut ramp.to],
        ScheduleSpec::Steps(steps) => steps.iter_mut().map(|step| &mut step.rate).collect(),
    };
    rates
        .into_iter()
        .for_each(|rate| *rate = Rate::new((rate.per_s() / parts).max(RATE_MIN)));
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, path::Path};

    use super::*;

    #[test]
    fn shares_add_up_to_the_rate_and_only_the_controller_probes() {
        let file = "../../scenarios/kubernetes/etcd-pods-leader-kill.yaml";
        let loaded = crate::scenario::load(&Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap();
        let plan = crate::plan::plan(&loaded, None, "process").unwrap();
        let (own, shares) = split(&plan, 0);
        let loads = own.iter().chain(shares.iter().flat_map(|it| &it.loads));
        let loads: Vec<_> = loads.map(|it| (it.schedule.clone(), it.probe.is_some())).collect();
        let third = ScheduleSpec::constant(50.0);
        assert_eq!(loads, [(third.clone(), true), (third.clone(), false), (third, false)]);
        let numbers: BTreeSet<u16> = shares.iter().map(|it| it.number).chain([0]).collect();
        let seeds: BTreeSet<u64> = shares.iter().map(|it| it.seed).chain([plan.seed]).collect();
        assert_eq!((numbers.len(), seeds.len()), (3, 3));
        let scopes = |(own, shares): (Vec<LoadSpec>, Vec<LoadShare>)| -> BTreeSet<String> {
            let loads = own.into_iter().chain(shares.into_iter().flat_map(|it| it.loads));
            loads.map(|it| it.request.unwrap().key_scope).collect()
        };
        let (first, second) = (scopes((own, shares)), scopes(split(&plan, 0)));
        assert!(first.len() == 1 && first != second, "one scope per run: {first:?}");
    }
}
