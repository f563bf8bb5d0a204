//! Delays and throttles a pod's incoming packets with `tc`.
//!
//! Only the receiver sees the sender's address, because the sender may dial a Service. Queues exist only for outgoing
//! packets, so incoming ones are redirected through an `ifb` device, with one `htb` class per sender.

use std::{collections::BTreeMap, io, net::IpAddr, process::Command, time::Duration};

use firedrill_backend::{
    PROBE_BYTES_MAX, SLICES_PER_S,
    direct_links::{PacketAction, SourceRule, in_network_of, in_private_network},
};

const POD_DEVICE: &str = "eth0";
const IFB_DEVICE: &str = "firedrill0";
/// The rate of a class that only delays.
const UNLIMITED_BYTES_PER_S: u64 = 4_000_000_000;

/// What happens to the packets of one sender.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Queue {
    sources: Vec<IpAddr>,
    bytes_per_s: Option<u64>,
    /// The delay and its jitter.
    delay: Option<(Duration, Duration)>,
}

/// Returns the queues that `rules` need. The addresses of one sender share a queue.
pub(super) fn queues(rules: &[SourceRule]) -> Vec<Queue> {
    let mut by_sender: BTreeMap<&str, Queue> = BTreeMap::new();
    for rule in rules.iter().filter(|it| !matches!(it.action, PacketAction::Drop(_))) {
        let queue = by_sender.entry(&rule.sender).or_default();
        if !queue.sources.contains(&rule.from) {
            queue.sources.push(rule.from);
        }
        match rule.action {
            PacketAction::Delay(delay, jitter) => queue.delay = Some((delay, jitter)),
            PacketAction::Throttle(rate) => queue.bytes_per_s = Some(rate),
            PacketAction::Drop(_) => {}
        }
    }
    by_sender.into_values().collect()
}

/// Returns the commands that create `queues` for `device`.
fn commands(device: &str, queues: &[Queue]) -> Vec<String> {
    let mut all = vec![
        format!("ip link add {IFB_DEVICE} up type ifb"),
        format!("tc qdisc add dev {IFB_DEVICE} root handle 1: htb"),
        format!("tc qdisc add dev {device} ingress"),
    ];
    for (class, queue) in (1..).zip(queues) {
        let rate = queue.bytes_per_s.unwrap_or(UNLIMITED_BYTES_PER_S);
        let burst = (rate / SLICES_PER_S).clamp(1, 1 << 20);
        let leaf = match queue.delay {
            // netem varies a delay in both directions, but jitter only adds to it.
            Some((delay, jitter)) => {
                let (mean, spread) = ((delay + jitter / 2).as_micros(), (jitter / 2).as_micros());
                format!("netem limit 10000 delay {mean}us {spread}us")
            }
            // One second of traffic, and room for a probe.
            None => format!("bfifo limit {}", rate.clamp(4096, 128 * PROBE_BYTES_MAX as u64)),
        };
        all.push(format!(
            "tc class add dev {IFB_DEVICE} parent 1: classid 1:{class} htb rate {rate}bps burst {burst} cburst {burst} \
             quantum 1500"
        ));
        all.push(format!("tc qdisc add dev {IFB_DEVICE} parent 1:{class} {leaf}"));
        for source in &queue.sources {
            let matches = match source {
                IpAddr::V4(_) => format!("protocol ip prio 1 u32 match ip src {source}/32"),
                IpAddr::V6(_) => format!("protocol ipv6 prio 2 u32 match ip6 src {source}/128"),
            };
            all.push(format!(
                "tc filter add dev {IFB_DEVICE} parent 1: {matches} flowid 1:{class}"
            ));
            all.push(format!(
                "tc filter add dev {device} ingress {matches} action mirred egress redirect dev {IFB_DEVICE}"
            ));
        }
    }
    all
}

/// Runs a command line without quotes, and returns its output.
fn run(line: &str) -> io::Result<String> {
    let mut words = line.split_whitespace();
    let done = Command::new(words.next().unwrap_or_default()).args(words).output();
    let done = done.map_err(|error| io::Error::other(format!("`{line}`: {error}")))?;
    match done.status.success() {
        true => Ok(String::from_utf8_lossy(&done.stdout).into_owned()),
        false => Err(io::Error::other(format!(
            "`{line}`: {}",
            String::from_utf8_lossy(&done.stderr).trim()
        ))),
    }
}

/// Fails if something else filters the incoming packets of process `pid` with `tc`, which [`clear`] would remove.
pub(super) fn check_unused(pid: u32) -> io::Result<()> {
    let listed = in_network_of(pid, || run(&format!("tc qdisc show dev {POD_DEVICE}")))?;
    match listed.contains("ingress") || listed.contains("clsact") {
        true => Err(io::Error::other(format!(
            "the pod's {POD_DEVICE} already has an ingress qdisc"
        ))),
        false => Ok(()),
    }
}

/// Creates `queues` in the network namespace of process `pid`.
pub(super) fn apply(pid: u32, queues: &[Queue]) -> io::Result<()> {
    in_network_of(pid, || {
        commands(POD_DEVICE, queues).iter().try_for_each(|it| run(it).map(drop))
    })
}

/// Undoes [`apply`], even one that stopped partway.
pub(super) fn clear(pid: u32) -> io::Result<()> {
    in_network_of(pid, || {
        if run(&format!("tc qdisc show dev {POD_DEVICE}"))?.contains("ingress") {
            run(&format!("tc qdisc del dev {POD_DEVICE} ingress"))?;
        }
        if run("ip link show")?.contains(IFB_DEVICE) {
            run(&format!("ip link del {IFB_DEVICE}"))?;
        }
        Ok(())
    })
}

/// Returns why this host cannot throttle, or with `delay` cannot delay, if it cannot.
pub(super) fn why_unsupported(delay: bool) -> Option<String> {
    let queue = Queue {
        sources: vec![IpAddr::from([192, 0, 2, 1])],
        bytes_per_s: Some(1 << 20),
        delay: delay.then_some((Duration::from_millis(1), Duration::ZERO)),
    };
    let tried = in_private_network(|| commands("lo", &[queue]).iter().try_for_each(|it| run(it).map(drop)));
    tried.err().map(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_senders_addresses_share_one_queue_that_never_undercuts_the_delay() {
        let rule = |sender: &str, host, action| SourceRule {
            sender: sender.to_owned(),
            counter: String::new(),
            from: IpAddr::from([10, 0, 0, host]),
            action,
            ttl: None,
        };
        let delay = PacketAction::Delay(Duration::from_millis(20), Duration::from_millis(10));
        let rules = [
            rule("n1", 1, delay),
            rule("n1", 2, delay),
            rule("n1", 1, PacketAction::Throttle(5000)),
            rule("n2", 3, PacketAction::Drop(100)),
        ];
        let text = commands("eth0", &queues(&rules)).join("\n");
        assert_eq!(text.matches("class add").count(), 1, "{text}");
        assert_eq!(text.matches("flowid 1:1").count(), 2, "{text}");
        assert!(
            text.contains("rate 5000bps") && text.contains("delay 25000us 5000us"),
            "{text}"
        );
    }
}
