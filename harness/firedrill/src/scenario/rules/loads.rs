//! Validates the `load` section.

use std::collections::BTreeSet;

use firedrill_core::{
    base::HumanDuration,
    history::{Class, Trigger},
    plan::Order,
};
use firedrill_workload::{ReadMode, RegisterSettings, RequestSpec, RetrySpec, ScheduleSpec};
use hyper::{
    Method, Uri,
    header::{HeaderName, HeaderValue},
};

use crate::scenario::{
    ClientKind, Findings, GuaranteeEntry, Scenario, SystemEntry, SystemKind,
    load::{LoadEntry, SendEntry},
    load_kind::{LoadContext, LoadKind, LoadOutline},
};

/// Maximum loads per scenario.
const LOADS_MAX: usize = 8;
/// Maximum keys per load.
const KEYS_MAX: u32 = 100_000;
/// Maximum sessions per request load.
const SESSIONS_MAX: u32 = 1_000_000;
/// Maximum connections that a request load opens to a node in advance. One address has few more ephemeral ports.
const CONNECTIONS_MAX: u32 = 25_000;
/// Maximum attempts per operation. Enough for a retry storm while keeping the history manageable.
const ATTEMPTS_MAX: u32 = 100;

pub(super) fn loads(scenario: &Scenario, own_client: bool, findings: &mut Findings<'_>) {
    let count = scenario.load.len();
    findings.check((1..=LOADS_MAX).contains(&count), "load", || {
        format!(
            "{count} loads are out of range; use 1 to {LOADS_MAX}, such as `- send: {{ users: 100 }}` with \
             `rate: 50/s`"
        )
    });
    for (i, load) in scenario.load.iter().enumerate() {
        let path = format!("load[{i}]");
        let system = named_system(scenario, load.system.as_deref(), &format!("{path}.system"), findings);
        let registers = load.settings::<RegisterSettings>(Class::Register);
        // The system's own client does not limit what the test's client can send.
        let system =
            system.filter(|_| !own_client || (load.put.is_none() && load.request.is_none() && registers.is_none()));
        one_load(load, system, &path, findings);
        same_request(scenario, i, &path, findings);
        if let Some((registers, own)) = registers.zip(system.and_then(SystemEntry::command)) {
            findings.check(own.shards.is_none() && own.generators.is_none(), &path, || {
                "a `register` load is not spread over `shards` or `generators`; remove that key".to_owned()
            });
            findings.check(
                registers.reads != ReadMode::Local || own.client != Some(ClientKind::Redis),
                &format!("{path}.register.reads"),
                || "the client `redis` reads only from the primary; remove `reads: local`".to_owned(),
            );
        }
        let differs = |it: &LoadEntry| {
            system_of(scenario, it) == system_of(scenario, load) && it.send.is_some() != load.send.is_some()
        };
        findings.check(
            !system.is_some_and(SystemEntry::has_driver) || !scenario.load[..i].iter().any(differs),
            &path,
            || "a driver takes either `send` loads or others, not both; use two scenarios".to_owned(),
        );
        let is_spread = system
            .and_then(SystemEntry::command)
            .is_some_and(|it| it.driver.is_some() && it.generators.is_some());
        findings.check(!is_spread || load.send.is_some(), &path, || {
            "with a `driver`, generator pods hold sessions; use a `send` load, or remove `generators`".to_owned()
        });
        let is_sharded = system.and_then(|it| it.command()?.shards) > Some(1);
        let probes_shards = |it: &LoadEntry| {
            it.probe.is_some() && it.request.is_none() && system_of(scenario, it) == system_of(scenario, load)
        };
        findings.check(!is_sharded || scenario.load.iter().any(probes_shards), &path, || {
            "some of the `shards` could get no traffic; give a `put` or `send` load a probe, such as `probe: 20/s`"
                .to_owned()
        });
        one_probe(scenario, i, &path, findings);
    }
    operation_settings(scenario, findings);
}

/// Validates the settings under each operation key.
fn operation_settings(scenario: &Scenario, findings: &mut Findings<'_>) {
    let mut loads = Vec::new();
    for (index, load) in scenario.load.iter().enumerate() {
        loads.extend(load.operations().into_iter().map(|class| LoadOutline {
            index,
            class,
            system: system_of(scenario, load),
            has_probe: load.probe.is_some(),
            settings: load.untyped_settings(class),
        }));
    }
    let systems: Vec<&str> = scenario.systems().into_iter().map(|(name, _)| name).collect();
    for &load in &loads {
        let context = LoadContext {
            load,
            loads: &loads,
            systems: &systems,
        };
        let entry = &scenario.load[load.index];
        if let (Class::Send, Some(send)) = (load.class, &entry.send) {
            context.check_range("users", send.users, 2, SendEntry::USERS_MAX, findings);
            context.check_range("devices", send.devices, 1, SendEntry::DEVICES_MAX, findings);
            context.check_size(send.size, findings);
            if let Some(topics) = send.topics {
                context.check_range("topics", topics, 1, send.users.max(1), findings);
            }
            let system = scenario.system_named(load.system).map(|(_, it)| it);
            let path = |key| format!("load[{}].send.{key}", load.index);
            for (key, is_set) in [
                ("topics", send.topics.is_some()),
                ("consumer_groups", send.consumer_groups),
            ] {
                findings.check(!is_set || system.is_none_or(has_consumer), &path(key), || {
                    format!(
                        "only a system with a `driver` has {}; remove the key",
                        key.replace('_', " ")
                    )
                });
            }
            let own = system.and_then(SystemEntry::command).filter(|_| send.consumer_groups);
            let is_unordered =
                own.is_none_or(|it| GuaranteeEntry::resolve(it.guarantee.as_deref()).order == Order::Any);
            findings.check(is_unordered, &path("consumer_groups"), || {
                "competing consumers see no common order; give the system a `guarantee` without one, such as \
                 `[at_least_once]`"
                    .to_owned()
            });
        } else if let (Class::Put, Some(put)) = (load.class, &entry.put) {
            context.check_range("keys", put.keys, 1, KEYS_MAX, findings);
            context.check_size(put.size, findings);
            if let Some(pause) = put.read_every {
                let range = HumanDuration::from_millis(10)..=HumanDuration::from_secs(3600);
                findings.check_range(&format!("{}.read_every", context.settings_path()), pause, range);
            }
        } else if let (Class::Request, Some(request)) = (load.class, &entry.request) {
            context.check_range("sessions", request.sessions, 1, SESSIONS_MAX, findings);
        } else if let Some((kind, settings)) = LoadKind::of(load.class).zip(load.settings) {
            (kind.validate)(settings, &context, findings);
        }
    }
}

/// Returns the name of the system that `load` targets, which it may omit for the one that users reach.
fn system_of<'a>(scenario: &'a Scenario, load: &'a LoadEntry) -> Option<&'a str> {
    load.system.as_deref().or_else(|| Some(scenario.system_named(None)?.0))
}

/// Checks that request loads on one system differ only in `sessions`, because they share one client.
fn same_request(scenario: &Scenario, index: usize, path: &str, findings: &mut Findings<'_>) {
    let request = |load: &LoadEntry| load.request.clone();
    let load = &scenario.load[index];
    let earlier = scenario.load[..index]
        .iter()
        .filter(|it| system_of(scenario, it) == system_of(scenario, load))
        .find_map(request);
    if let Some((earlier, own)) = earlier.zip(request(load)) {
        findings.check(earlier.is_same_request(&own), &format!("{path}.request"), || {
            "a system takes one kind of request; make this equal to the earlier load's, or use two scenarios".to_owned()
        });
    }
}

/// Checks that no earlier load on the same system has a probe too, because a workload runs only one.
fn one_probe(scenario: &Scenario, index: usize, path: &str, findings: &mut Findings<'_>) {
    let load = &scenario.load[index];
    let has_probe = |it: &LoadEntry| it.probe.is_some() && system_of(scenario, it) == system_of(scenario, load);
    if let Some((rate, earlier)) = load.probe.zip(scenario.load[..index].iter().position(has_probe)) {
        findings.add(
            &format!("{path}.probe"),
            format!("`probe: {rate}` would not run, because `load[{earlier}]` already probes this system; keep one"),
        );
    }
}

/// Returns the operations that `system` supports.
fn supported_operations(system: &SystemEntry) -> Vec<&'static str> {
    let classes: &[Class] = match system.kind.info() {
        Some(info) => info.loads,
        None if system.has_driver() => &[Class::Send, Class::Put, Class::Request, Class::Register],
        None if system.client().is_some_and(ClientKind::stores_items) => &[Class::Put, Class::Register],
        None => &[Class::Request],
    };
    classes.iter().map(|class| class.name()).collect()
}

fn http_request(request: &RequestSpec, path: &str, findings: &mut Findings<'_>) {
    if let Some(target) = request.path.as_ref().filter(|it| !it.is_empty()) {
        findings.check(target.parse::<Uri>().is_ok(), &format!("{path}.path"), || {
            format!("`{target}` is not a valid path; start with `/` and percent-encode spaces")
        });
    }
    if let Some(method) = &request.method {
        let valid = method.parse::<Method>().is_ok() && !method.contains(char::is_lowercase);
        findings.check(valid, &format!("{path}.method"), || {
            format!("`{method}` is not an HTTP method; write one in upper case, such as POST")
        });
    }
    for (name, value) in request.headers.iter().flatten() {
        let valid = name.parse::<HeaderName>().is_ok() && value.parse::<HeaderValue>().is_ok();
        findings.check(valid, &format!("{path}.headers"), || {
            format!("header `{name}` is invalid; write a name without spaces or colons and a value on one line")
        });
    }
    let header = |wanted| {
        let mut headers = request.headers.iter().flatten();
        headers.find_map(|(name, value)| name.eq_ignore_ascii_case(wanted).then_some(value.as_str()))
    };
    let length = request.body.as_ref().map_or(0, String::len).to_string();
    let is_framed = match (header("transfer-encoding"), header("content-length")) {
        (Some(coding), stated) => coding.eq_ignore_ascii_case("chunked") && stated.is_none(),
        (None, stated) => stated.is_none_or(|stated| stated == length),
    };
    findings.check(is_framed, &format!("{path}.headers"), || {
        format!("the headers do not fit the body; set only `Content-Length: {length}` or `Transfer-Encoding: chunked`")
    });
    if let Some(count) = request.connections {
        findings.check_range(&format!("{path}.connections"), count, 1..=CONNECTIONS_MAX);
    }
    if let Some(status) = &request.status {
        let codes = status.codes();
        let valid = !codes.is_empty() && codes.iter().all(|code| *code == 101 || (200..600).contains(code));
        findings.check(valid, &format!("{path}.status"), || {
            format!("`status: {codes:?}` is invalid; write at least one code, each 101 or from 200 to 599")
        });
    }
    for (key, text) in [
        ("expect", &request.expect),
        ("contains", &request.contains),
        ("excludes", &request.excludes),
    ] {
        let Some(text) = text else { continue };
        let path = format!("{path}.{key}");
        findings.check(!text.is_empty(), &path, || {
            format!("`{key}` is empty; write some text, or remove it")
        });
        findings.check(request.method.as_deref() != Some("HEAD"), &path, || {
            format!("`{key}: {text}` cannot be checked, because a response to HEAD has no body; use GET")
        });
    }
    let is_undecidable = request.stream == Some(true) && request.excludes.is_some();
    findings.check(!is_undecidable, &format!("{path}.excludes"), || {
        "`excludes` needs the whole body, which `stream: true` does not read; use `expect` or `contains`".to_owned()
    });
}

fn websocket_request(request: &RequestSpec, path: &str, findings: &mut Findings<'_>) {
    let has_conditions = [&request.expect, &request.contains, &request.excludes]
        .iter()
        .any(|it| it.is_some());
    match &request.send {
        Some(text) => findings.check(text.contains("{id}"), &format!("{path}.send"), || {
            "the message lacks `{id}`, so its reply could not be told from other messages; add it to a field that the reply repeats".to_owned()
        }),
        None => findings.check(!has_conditions, path, || {
            "without `send`, a request is only a handshake and has no reply to check; add `send`".to_owned()
        }),
    }
}

fn one_load(load: &LoadEntry, system: Option<&SystemEntry>, path: &str, findings: &mut Findings<'_>) {
    let operations: Vec<&str> = load.operations().into_iter().map(Class::name).collect();
    match operations.as_slice() {
        [] => {
            let known: Vec<&str> = LoadEntry::known_operations().map(Class::name).collect();
            findings.add(
                path,
                format!("a load needs one operation; add one of {}", known.join(", ")),
            );
        }
        [operation] => {
            if let Some(system) = system.filter(|system| !supported_operations(system).contains(operation)) {
                findings.add(
                    &format!("{path}.{operation}"),
                    format!(
                        "this system of kind {} does not support `{operation}`; it supports {}",
                        system.kind.name(),
                        supported_operations(system).join(", ")
                    ),
                );
            }
        }
        [_, second, ..] => findings.add(
            &format!("{path}.{second}"),
            "a load needs exactly one operation; split it into two loads",
        ),
    }
    // A missing client has its own finding.
    let with_client = system.filter(|it| it.client().is_some() || it.has_driver() || it.kind != SystemKind::Command);
    if let (Some(request), Some(client)) = (&load.request, with_client.map(SystemEntry::client)) {
        if matches!(client, Some(ClientKind::Http | ClientKind::WebSocket)) {
            http_request(request, &format!("{path}.request"), findings);
        }
        if client == Some(ClientKind::WebSocket) {
            websocket_request(request, &format!("{path}.request"), findings);
        }
        // The keys that are not set are not serialized.
        let given = serde_json::json!(request);
        for field in given.as_object().into_iter().flat_map(|it| it.keys()) {
            let clients = match field.as_str() {
                "sessions" => continue,
                "path" => &[ClientKind::Http, ClientKind::WebSocket, ClientKind::GrpcHealth][..],
                "send" => &[ClientKind::Tcp, ClientKind::WebSocket],
                "key_scope" => &[],
                "expect" => &[ClientKind::Tcp, ClientKind::Http, ClientKind::WebSocket],
                "headers" | "contains" | "excludes" | "connections" => &[ClientKind::Http, ClientKind::WebSocket],
                _ => &[ClientKind::Http],
            };
            let is_supported = client.is_some_and(|client| clients.contains(&client));
            findings.check(is_supported, &format!("{path}.request.{field}"), || {
                format!("this system's client does not support `{field}`; remove it")
            });
        }
    }
    if let Some(entry) = &load.retry {
        retry(entry, path, findings);
    }
    if let Some(timeout) = load.timeout {
        let range = HumanDuration::from_millis(10)..=HumanDuration::from_secs(600);
        findings.check_range(&format!("{path}.timeout"), timeout, range);
    }
    if let Some(count) = load.in_flight_max {
        findings.check_range(&format!("{path}.in_flight_max"), count, 1..=1_000_000);
    }
    if let ScheduleSpec::Steps(steps) = &load.rate {
        findings.check((1..=100).contains(&steps.len()), &format!("{path}.rate.steps"), || {
            format!("{} steps are out of range; use 1 to 100", steps.len())
        });
    }
}

fn retry(retry: &RetrySpec, path: &str, findings: &mut Findings<'_>) {
    for (key, value, default) in [
        (
            "budget_percent",
            retry.budget_percent,
            RetrySpec::default().budget_percent,
        ),
        ("budget_per_s", retry.budget_per_s, RetrySpec::default().budget_per_s),
    ] {
        findings.check(retry.budget || value == default, &format!("{path}.retry.{key}"), || {
            format!("`{key}: {value}` has no effect with `budget: false`; remove one of them")
        });
    }
    findings.check_range(&format!("{path}.retry.attempts"), retry.attempts, 1..=ATTEMPTS_MAX);
    for (key, value) in [("base", retry.base), ("cap", retry.cap)] {
        findings.check(
            value.is_some() == retry.back_off || (value.is_none() && retry.attempts == 1),
            &format!("{path}.retry.{key}"),
            || match value {
                Some(value) => format!("`{key}: {value}` has no effect with `back_off: false`; remove one of them"),
                None => format!("`{key}` is missing; add `{key}: ...`"),
            },
        );
    }
    if let Some((base, cap)) = retry.base.zip(retry.cap) {
        findings.check(
            !base.get().is_zero() && base <= cap,
            &format!("{path}.retry.base"),
            || format!("`base: {base}` is out of range; use more than 0s and at most `cap`, which is {cap}"),
        );
    }
}

fn has_consumer(system: &SystemEntry) -> bool {
    system.has_driver() || system.registered_settings().is_some_and(|it| it.has_consumer())
}

/// Returns the operation classes that the loads generate on the system called `name`.
pub(super) fn classes(scenario: &Scenario, name: &str, system: &SystemEntry) -> BTreeSet<&'static str> {
    let mut classes = Vec::new();
    let loads = scenario.load.iter().filter(|it| system_of(scenario, it) == Some(name));
    for class in loads.flat_map(LoadEntry::operations) {
        classes.push(class);
        classes.extend(LoadKind::of(class).map_or(&[][..], |kind| kind.other_classes));
    }
    if classes.contains(&Class::Put) && has_consumer(system) {
        classes.push(Class::Deliver);
    }
    // The users of a `send` load also perform every operation that follows no schedule, such as logging in.
    if classes.contains(&Class::Send) && has_consumer(system) {
        classes.extend([Class::Deliver, Class::LogIn]);
    } else if classes.contains(&Class::Send) {
        classes.push(Class::Deliver);
        classes.extend(
            Class::all()
                .iter()
                .filter(|class| class.info().trigger != Trigger::Schedule),
        );
    }
    classes.into_iter().map(Class::name).collect()
}

/// Returns the system called `name`. Reports an unknown name, or a missing name if there are several systems.
pub(super) fn named_system<'a>(
    scenario: &'a Scenario,
    name: Option<&str>,
    path: &str,
    findings: &mut Findings<'_>,
) -> Option<&'a SystemEntry> {
    let system = scenario.system_named(name);
    if system.is_none() && !scenario.systems().is_empty() {
        let names: Vec<&str> = scenario.systems().into_iter().map(|(name, _)| name).collect();
        match name {
            Some(name) => findings.check_known(path, "system", name, &names),
            None => findings.add(
                path,
                format!("there are several systems; name one: {}", names.join(", ")),
            ),
        }
    }
    system.map(|(_, system)| system)
}
