"""A retrieval pipeline in LangChain uses a chat model, an embedding model and a reranker that another member serves.

Run it with the Python of .tools/clients.sh.
"""

import contextlib
import os
import subprocess

import numpy
import openai
import tiktoken
from lab import INSTALLED, LLAMA, Client, Lab, check, free_port, same, wait_until
from langchain_core.output_parsers import StrOutputParser
from langchain_core.prompts import ChatPromptTemplate
from langchain_core.runnables import RunnablePassthrough
from langchain_core.vectorstores import InMemoryVectorStore
from langchain_openai import ChatOpenAI, OpenAIEmbeddings

CHAT, EMBEDDING, RERANKER = "smollm2", "minilm", "ms-marco"
QUESTION = "What do bees make honey from?"
BEST = "Bees make honey from the nectar of flowers."
DOCUMENTS = [
    "The Eiffel Tower is 330 metres tall.",
    "A jar of honey keeps for years in a cupboard.",
    "Raft elects a leader by a majority of votes.",
    BEST,
    "The Nile is the longest river in Africa.",
    "Wasps build their nests from chewed wood.",
]
# The size of a batch changes the rounding. Components of a vector are about 0.05, and scores differ by about 0.01.
TOLERANCE = 0.001


def embeddings(client, **options):
    return OpenAIEmbeddings(model=EMBEDDING, base_url=str(client.base_url), api_key=client.api_key, max_retries=0, **options)


def rerank(client, documents, model=RERANKER):
    """Returns the documents and their scores, the best first."""
    results = client.post("rerank", cast_to=object, body={"model": model, "query": QUESTION, "documents": documents})["results"]
    return [documents[result["index"]] for result in results], [result["relevance_score"] for result in results]


def embed(client, texts, model=EMBEDDING):
    return [item.embedding for item in client.embeddings.create(model=model, input=texts).data]


def chat(client, prompt, model=CHAT):
    return client.chat.completions.create(model=model, messages=[{"role": "user", "content": prompt}], max_tokens=1)


@contextlib.contextmanager
def directly(model, option):
    """Starts llama-server without the mesh, and yields a client."""
    port = free_port()
    command = [LLAMA / "llama-server", "--model", INSTALLED / f"{model}.gguf", "--port", str(port), "--threads", "1", option]
    client = openai.OpenAI(base_url=f"http://127.0.0.1:{port}/v1", api_key="none", max_retries=0)

    def is_loaded():
        with contextlib.suppress(openai.APIError):
            return client.get("health", cast_to=object)

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            wait_until(f"llama-server has loaded {model}", is_loaded)
            yield client
        finally:
            server.kill()


def refused(request, *arguments, words=""):
    try:
        raise AssertionError(f"answered: {str(request(*arguments))[:300]}")
    except openai.BadRequestError as error:
        assert words in error.body["message"], error


def pipeline_answers_from_the_best_document():
    store = InMemoryVectorStore.from_texts(DOCUMENTS, embeddings(mesh, check_embedding_ctx_length=False))

    def best_of(found):
        ranked, _ = rerank(mesh, [document.page_content for document in found])
        same(ranked[0], BEST)
        return ranked[0]

    model = ChatOpenAI(model=CHAT, base_url=str(mesh.base_url), api_key=mesh.api_key, max_retries=0, temperature=0, max_tokens=16)
    pipeline = (
        {"context": store.as_retriever(search_kwargs={"k": 3}) | best_of, "question": RunnablePassthrough()}
        | ChatPromptTemplate.from_template("{context}\n\n{question}")
        | model
        | StrOutputParser()
    )
    answer = pipeline.invoke(QUESTION)
    assert "nectar" in answer, answer
    same(host.loaded(), sorted([CHAT, EMBEDDING, RERANKER]))


def vectors_equal_those_of_llama_cpp():
    vectors = numpy.array(embeddings(mesh, check_embedding_ctx_length=False).embed_documents([QUESTION, *DOCUMENTS]))
    with directly(EMBEDDING, "--embeddings") as server:
        numpy.testing.assert_allclose(vectors, embed(server, [QUESTION, *DOCUMENTS]), atol=TOLERANCE)
    same(DOCUMENTS[numpy.argmax(vectors[1:] @ vectors[0])], BEST)


def ranking_equals_that_of_llama_cpp():
    ranked, scores = rerank(mesh, DOCUMENTS)
    with directly(RERANKER, "--reranking") as server:
        wanted, wanted_scores = rerank(server, DOCUMENTS)
    same(ranked, wanted)
    numpy.testing.assert_allclose(scores, wanted_scores, atol=TOLERANCE)


def wrong_kind_is_a_bad_request():
    for model, kind in {CHAT: "a chat model", EMBEDDING: "an embedding model", RERANKER: "a reranker"}.items():
        for request, content, right_model in (chat, "a", CHAT), (embed, ["a"], EMBEDDING), (rerank, ["a"], RERANKER):
            if model != right_model:
                refused(request, mesh, content, model, words=f"{model} is {kind}")


def attached_server_answers_only_as_its_kind():
    for model, option, kind, right, wrong in [
        (RERANKER, "--reranking", "a reranker", rerank, embed),
        (EMBEDDING, "--embeddings", "an embedding model", embed, rerank),
    ]:
        name = f"own-{model}"
        with directly(model, option) as server, host.spawn("agent", "attach", name, "--model", model, "--server", server.base_url) as agent:
            try:
                user.wait_for(name)
                refused(wrong, mesh, ["a"], name, words=f"{name} is {kind}")
                right(mesh, ["a"], name)
            finally:
                agent.terminate()


def long_input_is_a_bad_request():
    # Both encoders take 512 tokens, two of which mark the start and the end.
    embed(mesh, ["word " * 510])
    refused(embed, mesh, ["short", "word " * 511], words="512")
    refused(rerank, mesh, ["short", "word " * 511], words="512")
    refused(chat, mesh, "word " * 9_000)


def token_ids_of_another_model_are_a_bad_request():
    # LangChain would download OpenAI's vocabulary. Like most of its ids, these are valid for the model, but mean other words.
    ids = {bytes([byte]): byte for byte in range(256)}
    vocabulary = tiktoken.Encoding("bytes", pat_str=".", mergeable_ranks=ids, special_tokens={})
    tiktoken.get_encoding = lambda _: vocabulary
    refused(embeddings(mesh).embed_documents, DOCUMENTS)


os.environ["no_proxy"] = "127.0.0.1"
with Lab() as lab:
    host = lab.add("ana")
    user = lab.add("ben")
    for name in CHAT, EMBEDDING, RERANKER:
        host.run("model", "add", INSTALLED / f"{name}.gguf")
    host.run("model", "serve")
    user.wait_for(CHAT, EMBEDDING, RERANKER)
    mesh = openai.OpenAI(base_url=f"http://127.0.0.1:{user.port}/openai/v1", api_key=Client(user, "app").key, max_retries=0)
    check(
        pipeline_answers_from_the_best_document,
        vectors_equal_those_of_llama_cpp,
        ranking_equals_that_of_llama_cpp,
        wrong_kind_is_a_bad_request,
        attached_server_answers_only_as_its_kind,
        long_input_is_a_bad_request,
        token_ids_of_another_model_are_a_bad_request,
    )
