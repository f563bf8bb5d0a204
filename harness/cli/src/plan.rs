//! `firedrill plan`: prints a scenario's resolved timeline without running it.

use firedrill::{
    plan::{self, Plan},
    scenario,
};
use firedrill_core::base::Exit;

use crate::{
    kubernetes,
    output::{Format, note, out, out_json},
    runtime, scenarios,
};

const EXAMPLES: &str = "\
Examples:
  firedrill plan leader-kill                        look up the scenario by name in scenarios/
  firedrill plan scenarios/outages/whatsapp-2014-vlan.yaml
  firedrill plan meta-2021-backbone --system nats   also lists what does not carry over to that system
  firedrill plan etcd-pods-evict --backend kubernetes
                                                    also lists the pods that a run could hit
  firedrill plan --format json --seed 7 leader-kill print the plan as JSON

Exits with 3 if a scenario is invalid, and with 4 if the backend, system or build lacks a required capability.";

/// Arguments of `plan`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Args {
    /// Scenario files, or names of scenarios in scenarios/
    #[arg(required = true)]
    scenarios: Vec<String>,
    /// Size profile defined by the scenario; `scaled` is the file as written
    #[arg(long, default_value = scenario::SCALED)]
    profile: String,
    /// Use another system: a preset, a preset file or a scenario file; see `firedrill list presets`
    #[arg(long, value_name = "FILE_OR_PRESET", conflicts_with = "profile")]
    system: Option<String>,
    /// Random seed; defaults to the scenario's seed
    #[arg(long)]
    seed: Option<u64>,
    /// Backend to plan for; see `firedrill list backends`
    #[arg(long, default_value = firedrill_backend::DEFAULT)]
    backend: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: Format,
    #[command(flatten)]
    cluster: kubernetes::Options,
}

pub(crate) fn main(args: &Args) -> Exit {
    let mut exits = Vec::new();
    let mut plans: Vec<Plan> = Vec::new();
    for name in &args.scenarios {
        match plan_scenario(name, args) {
            Ok(plan) => plans.push(plan),
            Err(exit) => exits.push(exit),
        }
    }
    match args.format {
        Format::Human | Format::Github => plans.iter().for_each(|plan| out(&plan::table(plan))),
        Format::Json if plans.len() == 1 => plans.iter().for_each(out_json),
        Format::Json => out_json(&plans),
    }
    for plan in plans.into_iter().filter(|plan| kubernetes::runs_pods(&plan.backend)) {
        exits.push(runtime::block_on(show_targets(plan, args)));
    }
    Exit::worst(exits)
}

async fn show_targets(plan: Plan, args: &Args) -> Exit {
    let scenario = plan.scenario.clone();
    match args.cluster.targets(plan).await {
        Ok(lines) => {
            let text = format!("\nA run of {scenario} could hit:\n  {}\n", lines.join("\n  "));
            if args.format == Format::Json {
                note(&text)
            } else {
                out(&text)
            }
            Exit::Pass
        }
        Err(error) => {
            note(&format!("{scenario}: {error}"));
            Exit::Capability
        }
    }
}

fn plan_scenario(name: &str, args: &Args) -> Result<Plan, Exit> {
    let path = scenarios::find(name).unwrap_or_else(|| name.into());
    let loaded = scenarios::load_variant(&path, &args.profile, args.system.as_deref())?;
    plan::plan(&loaded, args.seed, &args.backend).map_err(|error| {
        note(&format!("{}: {error}", path.display()));
        error.exit()
    })
}
