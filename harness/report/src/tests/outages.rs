//! Tests how the reports explain an outage and a lost message.

use firedrill_core::{history::LogLine, plan::LogMilestone};

use super::*;

fn line(ms: u64, text: &str, milestone: Option<LogMilestone>) -> Event {
    Event::custom(LogLine {
        at: Nanos::from_millis(ms),
        since: Nanos::from_millis(ms - 10),
        count: 1,
        system: "main".to_owned(),
        node: "n2".to_owned(),
        text: text.to_owned(),
        milestone,
    })
}

/// Returns a run with an outage from 5 s to 9 s, in which the heartbeats stop.
fn with_lines(lines: impl IntoIterator<Item = Event>) -> RunAnalysis {
    let script = Script {
        outages: vec![OutageSpec::ms(5000, 9000, Effect::Refuse)],
        ..script()
    };
    let times = || (1..70).map(|it| it * 200);
    let beats = times()
        .filter(|ms| !(5000..9000).contains(ms))
        .map(|ms| line(ms, &format!("heartbeat {ms}"), None));
    let routine = times().map(|ms| line(ms, &format!("leader has {ms} entries"), None));
    let events = script.events().into_iter().chain(beats).chain(routine).chain(lines);
    firedrill_analysis::verdict::analyze_events(script.header(), events.collect(), None)
}

#[test]
fn templates_that_are_new_or_stop_are_told_apart_from_routine_ones() {
    let noise = (0..20).map(|it| line(8000 + it, &format!("dial {} failed", char::from(b'a' + it as u8)), None));
    let analysis = with_lines(noise.chain([line(7000, "12:00:07 node was promoted in term 4", None)]));
    let [outage] = &analysis.outages[..] else {
        panic!("{:?}", analysis.outages)
    };
    assert_eq!(outage.new_templates[0].template, "node was promoted in term <*>");
    assert!(outage.new_templates.iter().all(|it| !it.template.contains("entries")));
    assert_eq!(
        Vec::from_iter(outage.stopped_templates.iter().map(|it| &*it.example)),
        ["heartbeat 4800"]
    );
}

#[test]
fn summary_leads_with_the_stages_and_the_trace_has_them_below_the_fault() {
    let analysis = with_lines([
        line(6000, "timed out", Some(LogMilestone::Detection)),
        line(7000, "won", Some(LogMilestone::Election)),
    ]);
    let text = summary(&analysis, false);
    let explanation = text.split("time_to_recover").next().unwrap();
    for part in [
        "detection     1.00 s  25 %",
        "n2 logged: timed out",
        "election      1.00 s  25 %",
        "stopped in the log of n2",
    ] {
        assert!(explanation.contains(part), "{part} in {text}");
    }
    let spans = crate::trace::run_trace(&analysis);
    let named = |name: &str| spans.iter().find(|it| it.name == name).expect(name);
    let election = named("firedrill.stage election");
    assert_eq!(election.parent, Some(named("firedrill.fault kill").context.span));
    assert_eq!([election.start, election.end], [6000, 7000].map(Nanos::from_millis));
}

#[test]
fn log_text_is_escaped_and_a_flood_leaves_the_page_small() {
    let markup = "</script><b id=logged>\x1b[2J";
    let flood = (0..30_000).map(|it| line(5000 + it / 10, &format!("{} {it}", "long ".repeat(100)), None));
    let analysis = with_lines(flood.chain([line(7000, markup, Some(LogMilestone::Election))]));
    let page = output(&analysis, "report.html");
    assert!(page.contains("id=logged") && !page.contains("<b id=logged"));
    assert!(page.len() < 1_000_000, "{}", page.len());
    assert!(!summary(&analysis, false).contains('\x1b'));
}

#[test]
fn lost_message_has_a_story_with_its_node() {
    let (script, mut lost) = (script(), None);
    let mut events = script.events();
    for event in &mut events {
        if let Event::Read(read) = event
            && lost.is_none()
        {
            lost = read.items.remove(read.items.len() / 4).item;
        }
    }
    let analysis = firedrill_analysis::verdict::analyze_events(script.header(), events, None);
    let story = analysis.stories.iter().find(|it| it.check == "lost-acked").unwrap();
    assert_eq!(Some(story.item), lost);
    let texts = Vec::from_iter(story.happenings.iter().map(|it| it.text.as_str()));
    assert!(
        texts[1].ends_with("acknowledged it") && texts.contains(&"fault 1-kill took effect"),
        "{texts:?}"
    );
    assert!(summary(&analysis, false).contains(texts[1]) && output(&analysis, "report.html").contains(texts[1]));
}
