import pytest

pytest_plugins = ["pytester"]


@pytest.fixture
def chat():
    """Keywords for a small chat cluster. The limits are loose because tests run side by side."""
    return {
        "system": {"kind": "messaging", "nodes": 3, "shards": 2},
        "load": [{"send": {"users": 10}, "rate": "50/s"}],
        "steady_state": {"for": "1s", "require": ["send.success >= 99%", "send.p99 < 1s", "deliver.p99 < 1s"]},
        "settle": {"stable_for": "1s"},
        "validity": {"lag_p99": "250ms"},
    }
