"""Trains a LoRA adapter with PEFT and the Trainer of Transformers, and merges it into a copy of the student's GGUF file.

It reads student/, student.gguf and training.jsonl. It writes out/adapter/, out/model.gguf and out/loss.csv.
"""

import argparse
import json
import sys
from pathlib import Path

import gguf
import numpy
import torch
from peft import LoraConfig, get_peft_model
from transformers import AutoModelForCausalLM, AutoTokenizer, DataCollatorForSeq2Seq, Trainer, TrainingArguments, set_seed

# The label of a token that the loss ignores.
IGNORED = -100
# Quantisation changes a matrix by less than this share of its norm. Unrelated matrices differ by more than their norm.
DIFFERENCE_MAX = 0.5
MERGED_TYPE = gguf.GGMLQuantizationType.Q8_0


def tokenize(tokenizer, example):
    """Formats an example as the server formats a chat. Only the answer counts for the loss."""
    answer = example["answer"] if isinstance(example["answer"], str) else json.dumps(example["answer"], ensure_ascii=False)
    question = [{"role": "user", "content": example["question"]}]
    prompt = tokenizer.apply_chat_template(question, tokenize=False, add_generation_prompt=True)
    chat = tokenizer.apply_chat_template([*question, {"role": "assistant", "content": answer}], tokenize=False)
    if not chat.startswith(prompt):
        sys.exit(f"the student's chat template is not supported: the chat {chat!r} does not start with the prompt {prompt!r}")
    prompt_ids = tokenizer.encode(prompt, add_special_tokens=False)
    answer_ids = tokenizer.encode(chat.removeprefix(prompt), add_special_tokens=False)
    return {"input_ids": prompt_ids + answer_ids, "labels": [IGNORED] * len(prompt_ids) + answer_ids}


def matrices(model, architecture):
    """Yields the GGUF name and the values of each matrix that the adapter changes."""
    architectures = {name: key for key, name in gguf.MODEL_ARCH_NAMES.items()}
    if architecture not in architectures:
        sys.exit(f"the package gguf does not know the architecture {architecture}; try a newer version in environment.yml")
    names = gguf.get_tensor_name_map(architectures[architecture], model.config.num_hidden_layers)
    for name, module in model.named_modules():
        if isinstance(module, torch.nn.Linear) and module is not model.get_output_embeddings():
            values = module.weight.detach().cpu().numpy()
            if architecture == "llama" and name.endswith(("q_proj", "k_proj")):
                # llama.cpp's rotary embedding pairs adjacent rows of a head; the original pairs its two halves.
                heads = model.config.num_attention_heads if name.endswith("q_proj") else model.config.num_key_value_heads
                values = values.reshape(heads, 2, -1, values.shape[1]).swapaxes(1, 2).reshape(values.shape)
            yield f"{names.get_name(name) or name}.weight", values


def check_same_model(model, original, architecture):
    """Exits unless both files have the same weights in the expected layout. Otherwise the merged model would write nonsense."""
    tensors = {tensor.name: tensor for tensor in original.tensors}
    for name, values in matrices(model, architecture):
        if name not in tensors:
            sys.exit(f"student.gguf has no tensor {name}; it must be one file with the same Llama-style model as student/")
        stored = gguf.dequantize(tensors[name].data, tensors[name].tensor_type)
        if stored.shape != values.shape or numpy.linalg.norm(stored - values) > DIFFERENCE_MAX * numpy.linalg.norm(values):
            sys.exit(f"the tensor {name} differs between student.gguf and student/; both must have the same Llama-style model")


def train(model, tokenizer, examples, options):
    """Returns the model with the merged adapter."""
    model = get_peft_model(model, LoraConfig(task_type="CAUSAL_LM", target_modules="all-linear", r=options.rank, lora_alpha=2 * options.rank))
    arguments = TrainingArguments(
        output_dir="out/adapter",
        num_train_epochs=options.epochs,
        learning_rate=options.learning_rate,
        per_device_train_batch_size=options.batch_size,
        warmup_steps=5,
        logging_steps=5,
        logging_nan_inf_filter=False,
        dataloader_pin_memory=False,
        save_strategy="no",
        report_to="none",
        disable_tqdm=True,
    )
    trainer = Trainer(model, arguments, data_collator=DataCollatorForSeq2Seq(tokenizer), train_dataset=examples)
    if not numpy.isfinite(trainer.train().training_loss):
        sys.exit(f"the training has diverged; use a lower --learning-rate than {options.learning_rate}")
    # `trainer.save_model` would add the chat template, which is code, and a plan writes only data into a project.
    trainer.model.save_pretrained("out/adapter")
    losses = [f"{entry['step']},{entry['loss']:.4f}\n" for entry in trainer.state.log_history if "loss" in entry]
    Path("out/loss.csv").write_text("step,loss\n" + "".join(losses))
    return model.merge_and_unload()


def write_gguf(model, original, architecture):
    """Copies the student's file, with its tokenizer and its chat template, and replaces the trained matrices."""
    writer = gguf.GGUFWriter("out/model.gguf", architecture)
    # The writer sets the architecture and its own alignment, and the file type would no longer be true.
    omitted = ("GGUF.", "general.architecture", "general.alignment", "general.file_type")
    for name, field in original.fields.items():
        if not name.startswith(omitted):
            writer.add_key_value(name, field.contents(), field.types[0], sub_type=field.types[1] if field.types[1:] else None)
    tensors = {tensor.name: (tensor.data, tensor.tensor_type) for tensor in original.tensors}
    for name, values in matrices(model, architecture):
        tensors[name] = (gguf.quantize(values, MERGED_TYPE), MERGED_TYPE)
    for name, (data, kind) in tensors.items():
        writer.add_tensor(name, data, raw_dtype=kind)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--epochs", type=float, required=True)
    parser.add_argument("--learning-rate", type=float, required=True)
    parser.add_argument("--batch-size", type=int, required=True)
    parser.add_argument("--rank", type=int, required=True)
    options = parser.parse_args()
    set_seed(0)

    tokenizer = AutoTokenizer.from_pretrained("student")
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    tokenizer.padding_side = "right"
    with open("training.jsonl", encoding="utf-8") as lines:
        examples = [tokenize(tokenizer, json.loads(line)) for line in lines if line.strip()]
    model = AutoModelForCausalLM.from_pretrained("student", dtype=torch.float32)
    original = gguf.GGUFReader("student.gguf")
    architecture = original.fields["general.architecture"].contents()
    check_same_model(model, original, architecture)
    write_gguf(train(model, tokenizer, examples, options), original, architecture)


if __name__ == "__main__":
    main()
