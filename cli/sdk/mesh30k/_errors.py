# Exceptions.

from __future__ import annotations


class Refused(Exception):
    """The node refused the request. `status` is the HTTP status code."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(detail)
        self.status = status


class Fail(Exception):
    """Raise this to fail a call with a reason that the requester sees.

    With `retry`, another agent is tried, and this agent's reliability drops.
    An `exit_code` from 1 to 255 becomes the exit code of `mesh30k run`.
    """

    def __init__(
        self, reason: str, retry: bool = False, exit_code: int | None = None
    ) -> None:
        super().__init__(reason)
        self.retry, self.exit_code = retry, exit_code or None


class BadInput(Fail):
    """Raise this if the input is invalid. An OpenAI client gets status 400."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)


class CallFailed(Fail):
    """`Call.call` or `Call.run` failed. Unless it is caught, the parent fails too."""


class Refuse(Exception):
    """Raise this in an event handler to decline. The report shows the reason."""


class Conflict(Exception):
    """Raise this if an event contradicts the agent's state or its other duties."""
