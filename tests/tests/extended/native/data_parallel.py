"""Trains a small network on all ranks, each with data of its own, and prints the hash of the weights."""

import hashlib

import torch
import torch.distributed as distributed

distributed.init_process_group("gloo")
torch.manual_seed(0)
layers = torch.nn.Sequential(torch.nn.Linear(64, 256), torch.nn.Tanh(), torch.nn.Linear(256, 1))
model = torch.nn.parallel.DistributedDataParallel(layers)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
torch.manual_seed(1 + distributed.get_rank())
for _ in range(50):
    inputs = torch.randn(32, 64)
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), inputs.sum(1, keepdim=True)).backward()
    optimizer.step()
if distributed.get_rank() == 0:
    weights = b"".join(parameter.detach().numpy().tobytes() for parameter in model.parameters())
    print("weights", hashlib.sha256(weights).hexdigest())
distributed.barrier()
distributed.destroy_process_group()
