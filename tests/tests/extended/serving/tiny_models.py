"""Writes GGUF files of about 100 kB that real llama.cpp can run. It needs only the standard library.

Each model has one layer whose weights are zero, so its answer depends only on its `letter`.
"""

import math
import struct
from pathlib import Path

WIDTH = 32
ALIGNMENT = 32
# The tokens that llama.cpp's default chat template adds to one message.
TEMPLATE_TOKENS = 54
# GGUF's codes for the types of values, of tokens and of tensors.
UINT32, INT32, FLOAT32, BOOL, STRING, ARRAY = 4, 5, 6, 7, 8, 9
NORMAL, UNKNOWN, CONTROL, BYTE = 1, 2, 3, 6
F32 = 0
MEAN_POOLING = 1


def chat(path, letter, context=2048, feed_forward=WIDTH):
    """Writes a model that repeats `letter` until the context is full. Each letter of a prompt is one token."""
    tokens = ["<unk>", "<s>", "</s>"] + [f"<0x{byte:02X}>" for byte in range(256)]
    fields = {
        "llama.attention.layer_norm_rms_epsilon": 1e-5,
        "tokenizer.ggml.model": "llama",
        "tokenizer.ggml.token_type": [UNKNOWN, CONTROL, CONTROL] + [BYTE] * 256,
    }
    scores = [float(token == f"<0x{ord(letter):02X}>") for token in tokens for _ in range(WIDTH)]
    tensors = {
        "blk.0.attn_norm.weight": filled(0, WIDTH),
        "blk.0.ffn_norm.weight": filled(0, WIDTH),
        "blk.0.ffn_gate.weight": filled(0, WIDTH, feed_forward),
        "output_norm.weight": filled(1, WIDTH),
        "output.weight": ([WIDTH, len(tokens)], scores),
    }
    return write_model(path, "llama", tokens, context, feed_forward, fields, tensors)


def embedding(path, letter):
    """Writes a BERT model that turns every text into `vector(letter)`."""
    return write_bert(path, letter, {"bert.pooling_type": MEAN_POOLING}, {})


def vector(letter):
    """Returns the last layer's bias plus its normalised input, scaled to length 1."""
    bias = one_hot(letter)
    mean = 1 / WIDTH
    deviation = math.sqrt(mean - mean**2)
    values = [(value - mean) / deviation + value for value in bias]
    return [value / math.hypot(*values) for value in values]


def reranker(path, score):
    """Writes a BERT model that gives every document this score."""
    head = {
        "cls.weight": filled(0, WIDTH, WIDTH),
        "cls.bias": filled(0, WIDTH),
        "cls.output.weight": filled(0, WIDTH, 1),
        "cls.output.bias": filled(score, 1),
    }
    return write_bert(path, "A", {}, head)


def filled(value, *shape):
    return shape, [value] * math.prod(shape)


def one_hot(letter):
    return [float(index == ord(letter) % WIDTH) for index in range(WIDTH)]


def write_bert(path, letter, fields, tensors, context=512):
    tokens = [f"[unused{number}]" for number in range(100)] + ["[UNK]", "[CLS]", "[SEP]", "[MASK]", "\u2581word"]
    fields |= {
        "bert.attention.layer_norm_epsilon": 1e-5,
        "bert.attention.causal": False,
        "tokenizer.ggml.model": "bert",
        "tokenizer.ggml.token_type": [CONTROL] * 104 + [NORMAL],
        "tokenizer.ggml.token_type_count": 1,
    }
    tensors["position_embd.weight"] = filled(0, WIDTH, context)
    for norm in "token_embd_norm", "blk.0.attn_output_norm", "blk.0.layer_output_norm":
        tensors[f"{norm}.weight"] = filled(1, WIDTH)
        tensors[f"{norm}.bias"] = [WIDTH], one_hot(letter)
    return write_model(path, "bert", tokens, context, WIDTH, fields, tensors)


def write_model(path, architecture, tokens, context, feed_forward, fields, tensors):
    """Adds what both architectures have."""
    fields |= {
        "general.architecture": architecture,
        f"{architecture}.block_count": 1,
        f"{architecture}.context_length": context,
        f"{architecture}.embedding_length": WIDTH,
        f"{architecture}.feed_forward_length": feed_forward,
        f"{architecture}.attention.head_count": 1,
        "tokenizer.ggml.tokens": tokens,
    }
    tensors |= {f"blk.0.attn_{name}.weight": filled(0, WIDTH, WIDTH) for name in ("q", "k", "v", "output")}
    tensors |= {
        "blk.0.ffn_up.weight": filled(0, WIDTH, feed_forward),
        "blk.0.ffn_down.weight": filled(0, feed_forward, WIDTH),
        "token_embd.weight": filled(1, WIDTH, len(tokens)),
    }
    return write_gguf(path, fields, tensors)


def write_gguf(path, fields, tensors):
    """Writes version 3 of the format, and returns the path. A tensor is its shape and its values."""
    header = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(fields))
    for name, value in fields.items():
        header += encode_text(name) + encode_value(value)
    data = b""
    for name, (shape, values) in tensors.items():
        header += encode_text(name) + struct.pack(f"<I{len(shape)}QIQ", len(shape), *shape, F32, len(data))
        data += aligned(struct.pack(f"<{len(values)}f", *values))
    Path(path).write_bytes(aligned(header) + data)
    return Path(path)


def aligned(data):
    return data + bytes(-len(data) % ALIGNMENT)


def encode_text(text):
    return struct.pack("<Q", len(text.encode())) + text.encode()


def encode_value(value):
    if isinstance(value, str):
        return struct.pack("<I", STRING) + encode_text(value)
    if isinstance(value, list) and isinstance(value[0], str):
        return struct.pack("<IIQ", ARRAY, STRING, len(value)) + b"".join(map(encode_text, value))
    if isinstance(value, list):
        return struct.pack(f"<IIQ{len(value)}i", ARRAY, INT32, len(value), *value)
    layout, code = {bool: ("<I?", BOOL), int: ("<II", UINT32), float: ("<If", FLOAT32)}[type(value)]
    return struct.pack(layout, code, value)
