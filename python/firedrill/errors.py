"""The package's exceptions."""

import grpc
from google.rpc.error_details_pb2 import ErrorInfo
from grpc_status import rpc_status

from .v1.results_pb2 import RunEnded


class Error(Exception):
    """The base class. `result` is the run's `firedrill.v1.RunEnded`, if that is what the error reports."""

    def __init__(self, message: str, result: RunEnded | None = None) -> None:
        super().__init__(message)
        self.result = result


class Failed(Error):
    """The system violated a check or exceeded a budget."""


class NeverRecovered(Failed):
    """The load did not return to its baseline in time."""


class Inconclusive(Error):
    """The run shows neither that the system passed nor that it failed."""


class ControllerError(Error):
    """A call failed. `code` is its `grpc.StatusCode`, and `reason` is a stable name such as `NOT_ALLOWED`, or empty."""

    def __init__(self, error: grpc.RpcError) -> None:
        super().__init__(f"{error.code().name}: {error.details()}")
        self.code: grpc.StatusCode = error.code()
        info, status = ErrorInfo(), rpc_status.from_call(error)
        for detail in status.details if status else ():
            detail.Unpack(info)
        self.reason: str = info.reason


class Rejected(Exception):
    """Raise this from an operation that certainly had no effect."""
