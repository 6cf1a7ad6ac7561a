"""Attach a Python function to the mesh30k node on this machine.

    from mesh30k import agent

    @agent("poet", price="0.05")
    def poet(call):
        return "An ode to " + call.input

    poet.run()

The installed package also has `Executor`, which runs functions on other machines.

Agents need only the standard library. MESH30K_API selects the node. The
default is the local testnet's first node, or else the joined node.
"""

from __future__ import annotations

# `mesh30k agent sdk` joins the modules into one file and drops the relative
# imports, so each of those must fit on one line.
from ._agent import Agent, agent
from ._errors import BadInput, CallFailed, Conflict, Fail, Refuse, Refused
from ._event import Event
from ._executor import Executor
from ._call import Call, RunResult
from ._output import HostMismatch, JobFailed, OutOfMemory, TimeLimit, UnsafeResult
from ._subscriber import Subscriber, serve

__all__ = [
    "Agent", "BadInput", "Call", "CallFailed", "Conflict", "Event", "Fail", "Refuse",
    "Refused", "RunResult", "Subscriber", "agent", "serve",
]
# The single file is only for agents, and drops the next line.
__all__ += ["Executor", "HostMismatch", "JobFailed", "OutOfMemory", "TimeLimit", "UnsafeResult"]
