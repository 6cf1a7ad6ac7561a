"""A publisher replaces and removes models that another member serves. The models are tiny, and llama.cpp is real."""

import contextlib
import itertools
import json
import os
import subprocess
import time
from pathlib import Path

import tiny_models
from lab import Client, Lab, asking, check, eventually, same, wait_until

FEED_FORWARD_SIZES = itertools.count(1_024, 32)


class Model:
    """A model that first repeats `A`, and is loaded on the host. All its versions have one size, which no other file has."""

    def __init__(self, name):
        self.name = name
        self.feed_forward = next(FEED_FORWARD_SIZES)
        self.hashes = {}
        self.publish("A")
        self.size_bytes = self.write("A").stat().st_size
        for client in clients:
            client.member.wait_for(name)
            same(self.letter_of(client.chat(name)), "A")

    def write(self, letter):
        return tiny_models.chat(lab.folder / f"{self.name}-{letter}.gguf", letter, feed_forward=self.feed_forward)

    def publish(self, letter, *options):
        """Returns the time at which the command ended."""
        publisher.run("model", "add", self.write(letter), "--name", self.name, *options)
        ended = time.monotonic()
        (self.hashes[letter],) = self.listed(publisher)
        return ended

    def listed(self, member):
        """Returns the hashes of the files that have this name."""
        entries = json.loads(member.run("model", "list", "--json"))
        return [file["blob"]["hash"] for entry in entries if entry["name"] == self.name for file in entry["files"]]

    def letter_of(self, answer):
        """Checks that one file gave the whole answer, and that the answer names that file."""
        (letter,) = set(answer.text())
        same(answer.body["mesh30k"]["file"], self.hashes[letter])
        return letter

    def copies(self, member):
        found = []
        for folder, _, names in os.walk(member.home):
            for path in (Path(folder, name) for name in names):
                with contextlib.suppress(FileNotFoundError):
                    if path.stat().st_size == self.size_bytes:
                        found.append(path)
        return found

    def wait_until_freed(self, member):
        eventually(f"the disk of {member.name} is free", lambda: self.copies(member), [])


def refused(member, *arguments, words=""):
    code, _, stderr = member.attempt("model", *arguments)
    assert code > 0 and words in stderr, f"{arguments} ended with {code}: {stderr}"


def first_answer(client, model):
    def is_answered():
        answer = client.chat(model.name)
        return not answer.is_refused(404, 503) and answer

    return wait_until("the host answers", is_answered)


def refused_commands_change_nothing():
    model = Model("taken")
    other = model.write("B")
    copies = model.copies(publisher)
    refused(publisher, "add", other, "--name", model.name, words="--replace")
    refused(host, "add", other, "--name", model.name)
    refused(host, "add", other, "--name", model.name, "--replace")
    refused(host, "remove", model.name)
    host.run("model", "unload", model.name)
    assert copies and all(path.exists() for path in copies), copies
    for client in clients:
        same(model.listed(client.member), [model.hashes["A"]])
        same(model.letter_of(client.chat(model.name)), "A")


def replacement_under_load_is_atomic():
    model = Model("tuned")
    with asking(clients * 2, model.name, max_tokens=100) as answers:
        replaced = model.publish("B", "--replace")
        wait_until("later requests are answered", lambda: sum(answer.begun > replaced for answer in answers) >= 8)
    same({model.letter_of(answer) for answer in answers}, {"A", "B"})
    stale_s = [answer.begun - replaced for answer in answers if answer.begun > replaced and model.letter_of(answer) == "A"]
    assert not stale_s, f"the old file answered requests that began {stale_s} s after the replacement"
    # Removing it must also free the file that was replaced.
    publisher.run("model", "remove", model.name)
    model.wait_until_freed(publisher)
    model.wait_until_freed(host)


def checked_replacement(model, letter, set_name):
    return "model", "add", model.write(letter), "--name", model.name, "--replace", "--check", set_name


def save_set(model, name, answer, count):
    """Each answer has one token, so it is the letter of the file."""
    path = lab.folder / f"{name}.jsonl"
    path.write_text("".join(json.dumps({"question": f"Who has key {number}?", "answer": answer}) + "\n" for number in range(count)))
    publisher.run("model", "check", path, "--model", model.name, "--max-tokens", 1)


def rejected_candidate_answers_nobody():
    model = Model("guarded")
    save_set(model, "keep", "A", 10)
    save_set(model, "small", "B", 3)
    save_set(model, "change", "B", 10)
    listed = set()
    with asking(clients, model.name) as named, asking(clients, "auto") as chosen:
        with publisher.spawn(*checked_replacement(model, "Z", "keep"), stderr=subprocess.PIPE) as command:
            while command.poll() is None:
                listed |= {row["model"]["id"] for row in json.loads(host.get("/v1/model-servers?all=true"))}
                listed |= {entry["name"] for entry in json.loads(host.run("model", "list", "--json"))}
            said = " ".join(command.stderr.read().split())
    assert command.returncode == 1 and "significantly worse" in said, said
    assert not [name for name in listed if name.startswith("candidate")], listed
    same({model.letter_of(answer) for answer in named}, {"A"})
    assert not [answer for answer in chosen if "Z" in answer.text()]
    eventually("the candidate is deleted", lambda: [len(model.copies(member)) for member in (publisher, host)], [1, 1])

    code, _, said = publisher.attempt(*checked_replacement(model, "B", "small"))
    assert code == 1 and "too few to decide" in " ".join(said.split()), said
    same(model.letter_of(clients[0].chat(model.name)), "A")

    publisher.run(*checked_replacement(model, "B", "change"))
    for client in clients:
        same(client.chat(model.name).text(), "BBBB")
    publisher.run("model", "remove", model.name)


def rollback_needs_neither_the_source_nor_the_host():
    model = Model("undone")
    refused(publisher, "rollback", model.name, words="never been replaced")
    for letter in "BC":
        model.publish(letter, "--replace")
        same(model.letter_of(clients[0].chat(model.name)), letter)
    eventually("one previous file is kept", lambda: [len(model.copies(member)) for member in (publisher, host)], [2, 2])
    refused(host, "rollback", model.name, words="operator")

    for source in lab.folder.glob(f"{model.name}-*.gguf"):
        source.unlink()
    host.stop()
    try:
        publisher.run("model", "rollback", model.name)
    finally:
        host.start()
    same(model.letter_of(first_answer(clients[0], model)), "B")
    publisher.run("model", "rollback", model.name)
    same(model.letter_of(clients[0].chat(model.name)), "C")


def removal_under_load_frees_every_disk():
    model = Model("doomed")
    assert model.copies(publisher) and model.copies(host), "the control failed: the file is not on both disks"
    with asking(clients * 2, model.name, max_tokens=100) as answers:
        publisher.run("model", "remove", model.name)
        wait_until("requests are refused", lambda: any(answer.status != 200 for answer in answers))
    for answer in answers:
        assert answer.is_refused(404, 503) or answer.text() == "A" * 100, answer
    model.wait_until_freed(publisher)
    model.wait_until_freed(host)
    wait_until("its server has ended", lambda: model.name not in host.loaded())
    for client in clients:
        answer = client.chat(model.name)
        assert answer.is_refused(404), answer


def removal_spares_a_pinned_file():
    pinned = Model("pinned")
    control = Model("unpinned")
    host.run("node", "blob", "pin", pinned.hashes["A"])
    # Adding a file again must not undo its publisher's pin.
    kept = Model("kept")
    publisher.run("node", "blob", "pin", kept.hashes["A"])
    kept.publish("A", "--licence", "mit")
    for model in kept, pinned, control:
        publisher.run("model", "remove", model.name)
    pinned.wait_until_freed(publisher)
    control.wait_until_freed(host)
    wait_until("its server has ended", lambda: pinned.name not in host.loaded())
    assert pinned.copies(host), "the pinned file was deleted"
    assert kept.copies(publisher), "the publisher's pinned file was deleted"


def host_that_was_offline_catches_up_before_it_answers():
    replaced = Model("missed")
    removed = Model("gone")
    host.stop()
    try:
        replaced.publish("B", "--replace")
        publisher.run("model", "remove", removed.name)
    finally:
        host.start()
    for client in reversed(clients):
        same(replaced.letter_of(first_answer(client, replaced)), "B")
    removed.wait_until_freed(host)


with Lab() as lab:
    publisher = lab.add("ana")
    host = lab.add("ben")
    host.run("model", "serve")
    clients = [Client(publisher, "app"), Client(host, "app")]
    check(
        refused_commands_change_nothing,
        replacement_under_load_is_atomic,
        rejected_candidate_answers_nobody,
        rollback_needs_neither_the_source_nor_the_host,
        removal_under_load_frees_every_disk,
        removal_spares_a_pinned_file,
        host_that_was_offline_catches_up_before_it_answers,
    )
