"""Drives a firedrill controller: start a cluster, inject faults, and assert on recovery and data loss.

All times are in seconds. docs/grpc.md in the repository is the guide.
"""

from .cluster import Cluster, Fault
from .controller import Controller
from .errors import ControllerError, Error, Failed, Inconclusive, NeverRecovered, Rejected
from .results import Recovery, Time

__all__ = [
    "Cluster",
    "Controller",
    "ControllerError",
    "Error",
    "Failed",
    "Fault",
    "Inconclusive",
    "NeverRecovered",
    "Recovery",
    "Rejected",
    "Time",
]
