"""Drives a firedrill controller: start a cluster, inject faults, and assert on recovery and data loss.

Times are in seconds, unless a name ends in `_ms`. In the repository, docs/grpc.md is the guide and docs/python.md is the reference.
`Driver` connects firedrill to another kind of system; see docs/drivers.md.
"""

from .cluster import Cluster, Fault
from .controller import Controller
from .driver import Connection, Credentials, Driver, Node, Operation, Session, Status, Tls
from .errors import ControllerError, Error, Failed, Inconclusive, NeverRecovered, Rejected
from .results import Recovery, Time

__all__ = [
    "Cluster",
    "Connection",
    "Controller",
    "ControllerError",
    "Credentials",
    "Driver",
    "Error",
    "Failed",
    "Fault",
    "Inconclusive",
    "NeverRecovered",
    "Node",
    "Operation",
    "Recovery",
    "Rejected",
    "Session",
    "Status",
    "Time",
    "Tls",
]
