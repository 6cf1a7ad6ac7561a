"""Trains a small network, and prints a hash of its weights. The arguments are the number of steps, and a UDP port to report each to.

Like most training scripts, it saves several files in place, every few steps and on SIGTERM. A marker confirms each save.
"""

import hashlib
import os
import signal
import socket
import sys
import time
from pathlib import Path

import torch

SAVE_EVERY = 5
steps, port = map(int, sys.argv[1:])
witness = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
stop_requests = []
signal.signal(signal.SIGTERM, lambda number, _: stop_requests.append(number))

torch.set_num_threads(1)
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(64, 4096), torch.nn.Tanh(), torch.nn.Dropout(0.1), torch.nn.Linear(4096, 1))
optimiser = torch.optim.Adam(model.parameters())
step = 0
os.makedirs("ckpt", exist_ok=True)
if os.path.exists("ckpt/model.pt"):
    model.load_state_dict(torch.load("ckpt/model.pt"))
    state = torch.load("ckpt/state.pt")
    optimiser.load_state_dict(state["optimiser"])
    torch.set_rng_state(state["random"])
    step = state["step"]
run = os.urandom(4).hex()

while step < steps:
    inputs = torch.randn(16, 64)
    loss = (model(inputs) - inputs.sin().sum(1, keepdim=True)).square().mean()
    optimiser.zero_grad()
    loss.backward()
    optimiser.step()
    step += 1
    if port:
        witness.sendto(f"{run} {step}".encode(), ("127.0.0.1", port))
        time.sleep(0.1)
    must_stop = bool(stop_requests)
    if must_stop or (port and step % SAVE_EVERY == 0):
        Path("ckpt/COMPLETE").unlink(missing_ok=True)
        torch.save(model.state_dict(), "ckpt/model.pt")
        torch.save({"optimiser": optimiser.state_dict(), "random": torch.get_rng_state(), "step": step}, "ckpt/state.pt")
        Path("ckpt/COMPLETE").touch()
    if must_stop:
        sys.exit(0)

print(hashlib.sha256(b"".join(weights.numpy().tobytes() for weights in model.state_dict().values())).hexdigest())
