def test_killed_leader_is_replaced(firedrill):
    cluster = firedrill.cluster(
        {"kind": "messaging", "nodes": 3},
        load=[{"send": {"users": 20}, "rate": "60/s"}],
        steady_state={"require": ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"]},
    )
    recovery = cluster.kill("leader").wait_recovered(timeout=30)
    assert recovery.time_to_recover < 10, recovery
    cluster.finish()  # heals, reads the data back and raises unless every check passes
