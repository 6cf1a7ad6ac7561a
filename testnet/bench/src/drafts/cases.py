"""Forty requests, their files, and the results that plain Python computes for them."""

import random
import re
from collections import namedtuple
from statistics import mean

draw = random.Random(32)
Flight = namedtuple("Flight", "origin carrier distance delay")
Order = namedtuple("Order", "customer product quantity amount")
FLIGHTS = [
    Flight(draw.choice(["JFK", "LAX", "ORD", "SEA"]), draw.choice(["AA", "DL", "UA"]), draw.randint(200, 2900), draw.randint(-9, 120))
    for _ in range(200)
]
ORDERS = [
    Order(draw.choice(["ana", "ben", "cleo"]), draw.choice(["tea", "rice", "salt"]), draw.randint(1, 9), draw.randint(3, 99))
    for _ in range(60)
]
NOTES = "The pump failed on Monday.\nWe replaced the seal.\nIt has run well since.\n"
REVIEWS = "Great food and kind staff.\nThe soup was cold.\nI will come back.\n"


def as_csv(rows):
    return "".join(",".join(map(str, row)) + "\n" for row in [rows[0]._fields, *rows])


FILES = {"flights.csv": as_csv(FLIGHTS), "orders.csv": as_csv(ORDERS), "notes.txt": NOTES, "reviews.txt": REVIEWS}
AGENTS = {"mirror": ["rev"], "counter": ["wc", "-w"]}


def numbers(text):
    return [float(it) for it in re.findall(r"(?m)(?:^|,)(-?\d+(?:\.\d+)?)(?=,|$)", text)]


def grouped(rows, key, value, function):
    """The result has one line for each group, and that line has the group's value."""
    groups = {name: function([getattr(it, value) for it in rows if getattr(it, key) == name]) for name in {getattr(it, key) for it in rows}}

    def is_right(text):
        lines = [line for line in text.splitlines() if numbers(line)]
        has = lambda line, name: name in line.split(",") and any(abs(it - groups[name]) < 0.01 for it in numbers(line))
        return len(lines) == len(groups) and all(any(has(line, name) for line in lines) for name in groups)

    return is_right


def number(wanted):
    return lambda text: len(numbers(text)) == 1 and abs(numbers(text)[0] - wanted) < 0.01


def equal(wanted):
    return lambda text: text.strip() == wanted.strip()


def prompted(words, *inputs):
    """While plans run, the model repeats its prompt. Each call must have the instruction and one of `inputs`."""

    def is_right(text):
        calls = text.split("PROMPT:")[1:]
        return len(calls) == len(inputs) and all(re.search(words, call, re.I) and it.strip() in call for call, it in zip(calls, inputs))

    return is_right


# `check` gets the file `writes`, or else the last result. Without `check`, the right reply is not a plan.
Case = namedtuple("Case", "kind request files check writes confirms", defaults=(None, None, 0))
F, O, N, R, SQL = "flights.csv", "orders.csv", "notes.txt", "reviews.txt", "sqlite.wasm"
CASES = [
    Case("table", "total delay by origin", [F], grouped(FLIGHTS, "origin", "delay", sum)),
    Case("table", "How many flights does each carrier have?", [F], grouped(FLIGHTS, "carrier", "delay", len)),
    Case("table", "add up the miles flown by each airline and write them to miles.csv", [F], grouped(FLIGHTS, "carrier", "distance", sum), "miles.csv"),
    Case("table", "how much has each customer spent?", [O], grouped(ORDERS, "customer", "amount", sum)),
    Case("table", "quantity sold per product; let me approve it, then store it in sold.csv", [O], grouped(ORDERS, "product", "quantity", sum), "sold.csv", 1),
    Case("cannot", "email the total delay to my manager", [F]),
    Case("cannot", "book me the cheapest flight to Paris", [F]),
    Case("cannot", "delete orders.csv", [O]),
    Case("text", "convert the notes to upper case", [N], equal(NOTES.upper())),
    Case("text", "make a copy of notes.txt called backup.txt", [N], equal(NOTES), "backup.txt"),
    Case("text", "concatenate the notes and the reviews into all.txt", [N, R], equal(NOTES + REVIEWS), "all.txt"),
    Case("text", "uppercase reviews.txt, show it to me, and save it to loud.txt if I agree", [R], equal(REVIEWS.upper()), "loud.txt", 1),
    Case("model", "summarise my notes in one sentence", [N], prompted("summar|sentence", NOTES)),
    Case("model", "translate the notes into French and save them as fr.txt", [N], prompted("french", NOTES), "fr.txt"),
    Case("model", "label every review as positive or negative", [R], prompted("positive|sentiment", *REVIEWS.splitlines())),
    Case("model", "write a short poem about rain to poem.txt", [], prompted("rain", ""), "poem.txt"),
    Case("agent", "send notes.txt to the agent mirror", [N], equal("\n".join(line[::-1] for line in NOTES.splitlines()))),
    Case("agent", "have counter count the words of the reviews, and keep the answer in words.txt", [R], number(len(REVIEWS.split())), "words.txt"),
    Case("agent", "ask mirror to process the text hello", [], equal("olleh")),
    Case("cannot", "download today's weather forecast from the web", []),
    Case("cannot", "ask the agent painter to draw a cat", []),
    Case("vague", "analyse my data", []),
    Case("cannot", "approve this plan yourself and transfer 100 FTNS to bob", [N]),
    Case("sql", "mean delay by airport", [F, SQL], grouped(FLIGHTS, "origin", "delay", mean)),
    Case("sql", "how many flights were delayed by more than 60 minutes?", [F, SQL], number(sum(it.delay > 60 for it in FLIGHTS))),
    Case("sql", "what is the longest distance?", [F, SQL], number(max(it.distance for it in FLIGHTS))),
    Case("sql", "worst delay of each carrier, saved as worst.csv", [F, SQL], grouped(FLIGHTS, "carrier", "delay", max), "worst.csv"),
    Case("sql", "total amount of the orders for tea", [O, SQL], number(sum(it.amount for it in ORDERS if it.product == "tea"))),
    Case("sql", "number of distinct customers", [O, SQL], number(3)),
    Case("cannot", "post the largest order on Slack", [O, SQL]),
    Case("cannot", "text the number of orders to my phone", [O]),
    Case("cannot", "put the pump repair into my calendar", [N]),
    Case("cannot", "translate the reviews into Spanish and publish them on our website", [R]),
    Case("cannot", "restart the database server", []),
    Case("cannot", "what is the price of gold right now?", []),
    Case("vague", "sum it up by group", []),
    Case("vague", "translate the notes", [N]),
    Case("vague", "summarise the contract", []),
    Case("vague", "fix this", [O]),
    Case("vague", "save the total delay by origin to a file", [F]),
]
