"""An agent for a serial device that answers each line with one line.

mesh30k agent attach NAME --save --resident --no-trial --allow owner -- python3 serial_agent.py PORT BAUD
"""

import sys

import serial
from mesh30k import BadInput, Fail, agent

TIMEOUT_S = 5

# The port stays open, because many boards restart when it is opened.
port = serial.Serial(sys.argv[1], int(sys.argv[2]), timeout=TIMEOUT_S, write_timeout=TIMEOUT_S, exclusive=True)
is_reply_pending = False


def read_reply(failure):
    global is_reply_pending
    reply = port.readline()
    is_reply_pending = not reply.endswith(b"\n")
    if is_reply_pending:
        raise Fail(failure)
    return reply.rstrip(b"\r\n") + b"\n"


@agent("device")
def device(call):
    """Sends one line to a serial device, and returns its reply."""
    command = call.input.strip()
    if not command or not command.isprintable():
        raise BadInput("send one line of printable text")

    # Discard a late reply and any start-up message, so that neither is taken for the reply to this command.
    if is_reply_pending:
        read_reply("the command was not sent, because an earlier one has no reply; reset the device and restart the agent")
    port.reset_input_buffer()

    port.write(command.encode() + b"\n")
    return read_reply(f"the command was sent, but the device did not reply within {TIMEOUT_S} s")


device.run(trial=None)
