//! Tests of the command and the library. Those in [`backends`] start real processes and mostly wait. The others run in
//! virtual time or start no run, and compute in the meantime. [`runner`] describes how tests are scheduled, skipped and
//! retried.

mod backends;
mod batch;
mod benches;
mod common;
mod experiments;
mod fail_fast;
mod fuzz_smoke;
mod history;
mod mitigations;
mod offline;
mod options;
mod presets;
mod queue;
mod repeated_steps;
mod replay;
mod runner;
mod scenarios;
#[path = "../../../../target-service/tests/simulation.rs"]
mod simulation;
#[path = "../../../../target-service/tests/two_systems.rs"]
mod two_systems;

use std::process::ExitCode;

use backends::roles;
use runner::UntimedTest;

fn main() -> ExitCode {
    match std::env::var(roles::ROLE) {
        Ok(role) => roles::run(&role),
        Err(_) => runner::main(backends::tests(), untimed_tests()),
    }
}

/// Returns the tests whose result does not depend on the speed of the host. The longest come first.
fn untimed_tests() -> Vec<UntimedTest> {
    let mut tests = Vec::<UntimedTest>::new();
    macro_rules! add {
        ($module:ident: $($test:ident),+) => {$(
            tests.push((concat!(stringify!($module), "::", stringify!($test)), $module::$test));
        )+};
    }
    add!(simulation:
        one_seed_gives_the_same_events,
        external_programs_are_refused_by_name,
        node_data_is_removed_only_after_a_pass,
        explore_shrinks_a_violation_to_a_scenario_that_fails,
        explore_passes_without_an_injected_bug_and_resumes,
        replication_survives_message_faults_and_power_loss,
        acknowledgement_before_sync_violates_an_invariant,
        nodes_are_added_removed_and_upgraded_under_load,
        sends_are_attributed_to_the_new_shard_after_a_split);
    add!(experiments:
        sweep_names_the_stage_and_has_the_same_histories_in_parallel,
        wrong_setting_is_refused_before_anything_starts,
        find_brackets_the_longest_outage_within_the_budget,
        compare_does_not_pass_with_a_run_that_timed_out_in_its_tear_down,
        resumption_removes_the_earlier_results_before_its_first_run,
        resume_keeps_a_timeout_and_the_failure_of_a_killed_run,
        resume_keeps_a_crash_at_the_start,
        search_of_a_scenario_keeps_what_the_file_of_its_system_demands,
        search_of_a_scenario_keeps_the_loss_budget_of_a_preset_file,
        shed_load_does_not_excuse_a_loss,
        resumed_search_keeps_a_violation_in_a_schedule_that_it_no_longer_draws,
        merge_passes_only_with_every_shard,
        matrix_passes_only_with_every_shard,
        negative_control_must_fail_in_the_expected_way,
        compare_runs_both_sides_until_it_can_decide);
    add!(two_systems:
        fault_is_attributed_to_its_system_and_users_spill_over,
        bystander_survives_30x_load_on_shared_discovery);
    add!(scenarios:
        every_scenario_plans_in_every_profile,
        scenario_name_matches_file_name,
        schema_accepts_all_scenarios_and_rejects_corrupted_ones,
        generated_files_are_up_to_date,
        every_outage_describes_its_incident,
        outage_scenarios_limit_generator_lag,
        whatsapp_2014_keeps_its_proportions,
        negative_scenarios_declare_expected_failure,
        every_check_has_a_negative_scenario,
        every_fault_has_a_scenario,
        every_operation_has_a_migration_scenario,
        scenario_of_the_tutorial_passes,
        run_that_ends_before_an_expiry_warns);
    #[cfg(feature = "docker")]
    add!(scenarios: every_docker_scenario_plans_in_every_profile);
    #[cfg(feature = "kubernetes")]
    add!(scenarios: every_kubernetes_scenario_plans_in_every_profile);
    #[cfg(all(feature = "docker", feature = "kubernetes"))]
    add!(scenarios: generated_reference_lists_every_backend);
    add!(presets:
        overrides_change_only_their_own_keys,
        errors_point_into_the_scenario_file,
        new_scenario_of_each_preset_says_how_to_install_its_server,
        doctor_names_each_missing_program_until_all_are_installed,
        replay_uses_the_first_timeline_that_fits_the_system,
        scenario_as_the_system_keeps_its_presets_budgets_and_says_that_it_loses_its_own,
        outages_plan_on_every_preset_that_has_their_mechanism,
        scorecard_shows_failures_and_outages_that_do_not_apply,
        replay_hits_the_named_system_and_new_writes_an_application,
        preset_file_is_relative_to_the_file_that_names_it);
    add!(fail_fast:
        violation_is_reported_when_it_happens_and_the_run_goes_on,
        fail_fast_heals_reads_back_and_blames_only_the_violation,
        fail_fast_ends_a_batch,
        stopped_run_without_a_violation_is_inconclusive);
    add!(batch:
        duplicate_run_is_a_usage_error,
        repeat_writes_one_document_and_a_batch_summary,
        existing_output_is_neither_overwritten_nor_adopted,
        resume_reuses_only_a_run_of_the_same_plan);
    add!(benches:
        each_benchmark_is_run_by_ci_and_documented,
        quantiles_use_nearest_rank,
        durations_show_three_digits_and_a_unit,
        table_renders_as_aligned_markdown);
    add!(fuzz_smoke: scenario, history, edn, driver);
    add!(history:
        prints_the_intact_records_and_then_any_problem,
        closed_pipe_ends_the_command_early_and_a_full_disk_fails_it,
        no_command_passes_a_changed_or_truncated_history);
    add!(mitigations:
        mitigation_shares_load_and_system_with_outage,
        mitigation_differs_from_outage_only_in_its_fix,
        clients_restart_after_recovery_in_every_profile,
        negative_scenario_omits_only_the_fix);
    add!(offline:
        new_scenario_validates_and_plans,
        new_writes_a_driver_with_its_scenario_or_neither,
        invalid_files_exit_with_3_and_a_location,
        usage_errors_exit_with_2_and_a_hint,
        generates_completions_man_pages_schema_and_lists,
        shipped_scenarios_are_available_outside_the_checkout);
    add!(options:
        selectors_must_select_something_that_is_measured,
        each_request_key_is_rejected_by_the_clients_that_lack_it,
        dependencies_and_their_placeholders_and_targets_must_exist,
        framing_headers_must_fit_the_body,
        settings_without_an_effect_are_rejected,
        settings_that_processes_would_ignore_are_rejected);
    #[cfg(feature = "docker")]
    add!(options: settings_that_containers_would_ignore_are_rejected);
    add!(repeated_steps:
        repetitions_interleave_with_later_timed_steps,
        jitter_is_bounded_and_follows_the_seed,
        invalid_repetitions_are_rejected_with_a_remedy);
    add!(replay: check_agrees_with_run_and_replay_with_the_plan);
    add!(runner: no_test_relies_on_the_test_attribute);
    tests
}
