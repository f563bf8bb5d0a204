//! Tests that run real processes or containers in real time. Nodes are this test binary in one of its [`roles`], so
//! effects can be observed from both sides.
//!
//! The tests of containers need `--features docker`.

mod agent;
mod applications;
#[cfg(feature = "docker")]
mod attached;
mod cli;
mod client_hosts;
mod clock_readers;
mod closures;
mod clusters;
#[cfg(feature = "docker")]
pub(crate) mod compose;
#[cfg(feature = "docker")]
mod default_command;
mod disk;
mod display;
mod drills;
mod drivers;
mod etcd;
mod explanations;
#[cfg(feature = "docker")]
mod external;
mod fake_broker;
mod fault_engine;
mod http;
#[cfg(feature = "docker")]
mod images;
mod isolation;
mod lifecycle;
mod links;
mod migrations;
mod missed_faults;
mod nodes;
#[cfg(feature = "docker")]
mod residue;
mod rig;
pub(crate) mod roles;
mod serve;
mod server_faults;
mod suite;
mod telemetry;
mod termination;
#[cfg(feature = "docker")]
mod testcontainers;
#[cfg(feature = "docker")]
mod user_data;
mod witnessed_faults;

use client_hosts::Listen;
use isolation::Mode;
use nix::sys::signal::Signal;

use crate::runner::{
    Need::{self, *},
    Test,
};

/// Returns the tests in the order in which they start, so those that need the most shares or time come first.
pub(crate) fn tests() -> Vec<Test> {
    let mut tests = Vec::new();
    // `add!(needs, module: test, ...)`, or `add!(needs, module(argument): test, ...)` for tests that take one.
    macro_rules! add {
        ($needs:expr, $module:ident: $($test:ident),+) => {$(
            tests.push(Test::new(concat!("backends::", stringify!($module), "::", stringify!($test)), &$needs, $module::$test));
        )+};
        ($needs:expr, $module:ident($argument:expr): $($test:ident),+) => {$(
            let name = format!("backends::{}::{}::{:?}", stringify!($module), stringify!($test), $argument);
            tests.push(Test::new(&name.replace('"', ""), &$needs, move || $module::$test($argument)));
        )+};
    }
    #[cfg(feature = "docker")]
    {
        add!([Docker], external: container_is_restored_after_faults);
        add!([Docker], images: chat_and_controller_start_and_serve);
        add!([Compose, Filters], compose:
            peer_faults_take_effect_and_leave_no_rules,
            self_restart_is_followed_and_is_a_bypass);
        add!([Compose], compose:
            shipped_project_takes_faults_and_is_removed,
            listed_services_start_and_are_restarted_after_kills);
        add!([RedisImage], attached: fault_that_something_else_ends_is_inconclusive, project_confines_and_admits_one_run);
        add!([Docker, WholeHost], drills: chat_recovers_in_containers);
        for opt_in in [false, true] {
            add!([Compose], user_data(opt_in): compose_changes_existing_resources_only_with_opt_in);
        }
        add!([Docker], residue: next_start_sweeps_after_kill_at_any_time, guard_cleans_up_without_sweep);
        add!([Docker], default_command: node_runs_image_default_command, drill_faults_work_on_an_image);
        add!([RedisImage], testcontainers:
            start_errors_name_their_cause,
            image_keeps_its_files_over_a_kill,
            request_settings_reach_every_node,
            running_container_is_a_node_and_stays_with_the_test);
        add!([RedisImage], user_data: host_paths_are_read_only_without_opt_in);
        add!([Docker], nodes: limit_set_during_start_takes_effect);
        add!([Docker], links: direct_connection_between_containers_is_a_bypass, new_address_is_reachable_after_a_stray_packet);
        add!([], suite: skips_scenarios_without_a_docker_engine);
        add!([], server_faults: clock_faults_are_refused_in_containers);
    }
    add!([WholeHost], drills: kill_leader_example_passes);
    add!([WholeHost], lifecycle: search_does_not_repeat_a_control_whose_node_crashes_or_hangs_at_its_start);
    add!([Processor], telemetry:
        run_joins_the_callers_trace_and_export_repeats_its_spans,
        traces_of_encrypted_messages_hold_no_plaintext);
    add!([Namespaces, Processor], client_hosts(Mode::Loopback): many_connections_stay_open);
    add!([Processor], client_hosts(Mode::Proxy): many_connections_stay_open);
    for persists in [false, true] {
        add!([Redis, Processor], drills(persists): redis_example_keeps_acked_writes_only_with_aof);
    }
    add!([Etcd], etcd:
        replaces_a_member_although_the_leader_is_killed,
        keeps_acked_writes_over_kill_and_isolation,
        only_serializable_reads_are_stale,
        operations_are_confirmed_by_the_nodes);
    add!([Etcd, Fuse], etcd: keeps_acked_writes_over_power_loss);
    let backends: [(&str, &[Need]); _] = [
        #[cfg(feature = "docker")]
        ("docker", &[Docker]),
        ("process", &[]),
    ];
    for (backend, needs) in backends {
        add!(*needs, drills(backend):
            concurrent_drills_heal_when_closure_ends,
            closure_workload_meets_client_faults,
            panic_leaves_nothing_behind,
            ctrl_c_leaves_nothing_behind);
        add!(*needs, lifecycle(backend):
            timeouts_are_inconclusive_and_name_the_setting,
            restart_downtime_includes_the_shutdown);
        add!(*needs, nodes(backend):
            node_starts_freezes_resumes_dies_and_restarts,
            exits_are_reported_with_their_cause,
            multi_node_kill_is_all_or_nothing,
            teardown_kills_node_that_ignores_sigterm,
            teardown_stops_starting_node,
            limits_are_enforced_or_rejected);
        add!(*needs, migrations(backend): commands_report_failure_and_leave_no_process);
        add!(*needs, links(backend): faults_affect_only_their_link_and_direction, link_enforces_connection_limit);
    }
    add!([Fuse], witnessed_faults:
        refused_damage_is_repaired_and_unread_damage_is_inconclusive,
        syncfs_persists_only_its_own_file_system,
        disk_counts_the_writes_of_a_node_but_not_of_a_command);
    add!([Namespaces], witnessed_faults:
        lookups_get_each_wrong_answer_until_the_heal,
        dns_fault_without_lookups_is_inconclusive);
    add!([], suite:
        keeps_only_non_passing_runs_and_prints_reproduce_command,
        lists_and_filters_scenarios_by_name,
        skips_scenarios_with_missing_requirements);
    add!([], migrations:
        nodes_are_added_removed_and_restarted,
        replacement_that_keeps_its_data_is_inconclusive,
        health_gate_rolls_back_a_bad_release,
        new_node_that_never_serves_fails_the_run,
        failing_command_makes_the_run_inconclusive,
        missing_program_or_operation_is_refused);
    add!([], telemetry:
        bad_collector_costs_one_warning_and_not_the_verdict,
        export_uses_each_protocol_with_mutual_tls_and_headers);
    add!([], termination:
        failed_heal_exits_with_8_and_names_the_fault,
        externally_frozen_nodes_are_reported_and_measured,
        stalled_harness_is_inconclusive,
        interrupt_that_is_repeated_at_once_still_heals,
        second_interrupt_lists_unhealed_faults_and_exits_with_8,
        killed_resumption_leaves_no_summary_of_the_earlier_batch,
        interrupt_during_the_heal_gives_a_timed_out_run_no_second_chance,
        interrupt_ends_batch_and_is_recorded_in_summary);
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        add!([], termination(signal): signal_heals_and_cleans_up);
    }
    for signal in [Signal::SIGINT, Signal::SIGKILL] {
        add!([], termination(signal): parallel_batch_leaves_nothing_running_after);
    }
    for cleaner in ["heal", "agent", "run"] {
        add!([], termination(cleaner): killed_harness_is_cleaned_up_by);
    }
    add!([], closures:
        incomplete_read_back_is_inconclusive_whatever_the_checks,
        relapse_after_the_wait_for_recovery_fails_the_drill,
        example_finds_lost_writes_only_in_buffered_store,
        only_a_definite_failure_is_recorded_as_failed,
        register_that_ignores_the_comparison_is_not_linearizable,
        late_foreign_failed_and_repeated_ids_violate_checks,
        panic_never_passes_even_after_the_timeout,
        load_continues_while_the_test_blocks_and_reports_unchecked_loss,
        invalid_and_sparse_workloads_do_not_pass);
    add!([Namespaces], closures: fault_that_the_closure_bypasses_is_inconclusive);
    add!([], drills: invalid_calls_are_rejected_and_a_lasting_outage_is_reported, unsteady_load_is_inconclusive);
    add!([Fuse], server_faults:
        disk_faults_affect_exactly_the_reported_calls,
        disk_faults_stall_and_stop_nodes_and_fill_holes,
        disk_faults_without_affected_calls_are_inconclusive,
        interrupted_run_leaves_no_mount);
    add!([Clocks], server_faults:
        clock_faults_shift_only_the_wall_clock_of_their_target,
        clock_fault_that_the_server_does_not_see_is_inconclusive,
        every_way_to_the_clock_functions_sees_the_offset,
        one_system_call_for_the_real_time_is_inconclusive,
        static_program_is_refused,
        command_on_a_node_has_that_nodes_clock,
        wait_for_a_wall_clock_deadline_follows_each_step,
        process_without_its_main_thread_is_inspected_too,
        server_without_its_main_thread_can_read_the_shifted_clock,
        copy_of_the_clock_library_is_inconclusive);
    add!([Clocks], applications: clock_skew_counts_on_a_worker_with_a_socket,
        clock_faults_notice_a_brief_helper_without_the_library,
        clock_jump_is_checked_until_the_end_of_the_run);
    add!([Etcd, Clocks], server_faults: go_program_sees_the_offset);
    add!([], server_faults:
        crash_loop_and_repeated_kill_restart_the_node_each_time,
        unsupported_faults_are_refused_by_name);
    for process in ["shell", "child", "daemon"] {
        add!([], server_faults(process): freeze_that_something_else_ends_is_inconclusive);
    }
    add!([], http: load_returns_to_restarted_nodes_and_a_broken_one_fails_the_run, missing_header_is_named_in_every_report);
    for (isolation, needs) in [("namespaces", &[Namespaces][..]), ("proxy", &[])] {
        add!(needs, applications(isolation):
            faults_reach_only_the_dependency_that_they_name,
            request_takes_effect_although_its_reply_is_dropped);
        add!(needs, explanations(isolation): start_up_delay_of_a_dependency_is_its_own_stage);
    }
    add!([Namespaces], applications:
        moved_name_leads_new_connections_to_another_node,
        traffic_of_a_worker_does_not_show_that_a_fault_reached_the_application);
    add!([], applications:
        worker_that_exits_with_status_0_is_reported_and_may_be_restarted,
        worker_that_does_not_work_again_never_passes,
        worker_whose_port_has_closed_never_passes,
        operation_that_times_out_has_its_own_cause,
        load_on_a_dependency_does_not_show_that_a_fault_reached_the_application,
        health_gate_of_a_dependency_judges_by_the_load_of_the_application,
        two_reply_drops_on_one_link_are_inconclusive,
        application_is_not_blamed_for_the_time_of_another_fault,
        drill_starts_a_dependency_and_kills_it);
    add!([Namespaces], explanations:
        faults_by_hand_get_a_verdict_and_become_a_scenario,
        recorded_step_keeps_the_word_off,
        nothing_outlives_a_killed_controller);
    add!([Namespaces], missed_faults: namespaces_cut_connections_to_learnt_addresses);
    add!([Namespaces], missed_faults("namespaces"): idle_partition_is_inconclusive);
    add!([], missed_faults("proxy"): idle_partition_is_inconclusive);
    add!([], missed_faults:
        proxies_name_the_connection_that_bypasses_them,
        proxies_refuse_packet_faults_and_show_in_the_plan);
    add!([], drivers:
        leader_kills_wait_for_replicas_and_measure_failover_without_terms,
        replica_that_never_catches_up_is_a_violation,
        lost_replica_is_inconclusive,
        each_shard_is_a_target_and_has_a_probe,
        node_needs_a_replica_if_the_leader_may_miss_one,
        stall_below_the_configured_limit_is_tolerated,
        driver_that_bypasses_a_cut_is_inconclusive,
        live_driver_test_finds_a_changed_body,
        password_reaches_the_driver_but_not_the_run_directory,
        unusable_driver_or_guarantee_is_not_blamed_on_the_system,
        validate_and_run_refuse_what_the_driver_lacks);
    add!([Namespaces], drivers: driver_on_the_nodes_network_uses_host_names_and_gets_the_faults);
    for (traits, ..) in drivers::CONFORMANCE {
        add!([], drivers(traits): driver_test_names_each_defect);
    }
    for (traits, ..) in drivers::BROKERS {
        add!([], drivers(traits): broker_gets_its_verdict);
    }
    add!([], witnessed_faults: failed_assertion_outlives_a_restart);
    add!([], display: terminal_shows_phase_and_active_faults);
    add!([], clusters:
        read_back_decides_the_verdict_of_single_writes,
        unused_cluster_is_inconclusive_and_keeps_its_directory_to_itself,
        cluster_ends_with_its_lease_and_streams_resume,
        invalid_clusters_start_nothing);
    add!([], serve:
        cli_runs_scenario_on_remote_controller,
        run_can_be_started_watched_faulted_and_aborted,
        serves_faults_health_reflection_and_stops_runs_on_exit,
        refused_requests_get_a_precise_status_and_start_nothing,
        tls_controller_needs_a_trusted_client_certificate);
    for mode in [Mode::OwnAddress, Mode::Loopback] {
        add!([Namespaces], isolation(mode): rules_act_on_tcp_and_udp_packets, sockets_behave_as_without_the_harness);
    }
    for listen in [Listen::AssignedPort, Listen::FixedLoopback, Listen::FixedOwnAddress] {
        add!([Namespaces], client_hosts(listen):
            clients_reach_their_node_without_a_hop,
            rules_affect_one_group_node_and_direction,
            connection_limit_acts_on_packets);
    }
    for fault in ["cut", "loss"] {
        add!([Namespaces], client_hosts(fault): connections_resume_at_the_heal);
    }
    add!([Namespaces], client_hosts: relay_drops_a_request_that_was_abandoned_during_a_cut);
    add!([], isolation(Mode::Proxy): sockets_behave_as_without_the_harness);
    for (mode, needs) in [(Mode::Loopback, &[Namespaces][..]), (Mode::Proxy, &[])] {
        add!(*needs, isolation(mode): faults_hit_daemonised_descendants, server_exit_ends_node_despite_helper);
    }
    add!([Namespaces], isolation:
        power_loss_discards_unsent_data,
        rules_act_on_ipv6,
        nodes_have_host_names_and_reach_listed_services,
        start_failure_names_what_the_namespaces_hid);
    add!([], isolation: connect_check_during_a_cut_is_a_bypass);
    add!([], fault_engine:
        partitions_block_only_their_links_and_heal_independently,
        until_repaired_ends_on_site_with_remote_access_or_when_healed,
        ineffective_heal_fails_and_can_be_retried,
        stop_all_and_power_loss_end_every_node_until_healed,
        bandwidth_limit_and_delay_are_verified_by_probes,
        connection_limit_rejects_clients_until_healed,
        killed_leader_stays_down_until_healed,
        overlapping_node_faults_all_heal,
        stop_needs_a_heal_and_a_failed_restart_leaves_nothing_to_undo,
        flap_records_one_fault_per_burst_until_healed,
        invalid_and_unfired_faults_leave_no_trace,
        ineffective_network_faults_are_indeterminate);
    add!([Fuse], disk:
        power_loss_drops_only_unsynced_data,
        power_loss_counts_mapped_pages_and_no_write_of_the_start,
        unmount_waits_for_an_open_file);
    add!([], disk: failed_mount_leaves_no_node);
    tests
}
