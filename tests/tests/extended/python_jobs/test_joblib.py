"""The joblib backend against a running node. Needs cloudpickle and scikit-learn."""

import os
import time
import types

import joblib
import mesh30k.joblib  # noqa: F401
import numpy
import pytest
from common import HOSTS, Diverged, diverge
from sklearn.datasets import load_iris
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC


def run(*functions):
    with joblib.parallel_config(backend="mesh30k", hosts=HOSTS):
        return joblib.Parallel()(joblib.delayed(function)() for function in functions)


def test_grid_search_matches_local_run():
    here = os.environ["HOME"]
    scoring = {"accuracy": "accuracy", "is_remote": lambda *_: int(os.environ["HOME"] != here)}

    def search():
        grid = GridSearchCV(SVC(), {"C": [0.01, 1]}, cv=3, scoring=scoring, refit="accuracy")
        return grid.fit(*load_iris(return_X_y=True))

    local = search()
    with joblib.parallel_config(backend="mesh30k", hosts=HOSTS):
        remote = search()
    assert list(remote.cv_results_["mean_test_is_remote"]) == [1, 1]
    assert list(remote.cv_results_["mean_test_accuracy"]) == list(local.cv_results_["mean_test_accuracy"])
    assert remote.best_params_ == local.best_params_


def test_numpy_values_are_data():
    [(array, scalar, directory)] = run(lambda: (numpy.eye(2, dtype="i2"), numpy.float32(1.5), os.environ["HOME"]))
    numpy.testing.assert_array_equal(array, numpy.eye(2, dtype="i2"), strict=True)
    assert type(scalar) is numpy.float32 and scalar == 1.5
    assert directory != os.environ["HOME"]


def test_objects_are_computed_locally(caplog):
    assert run(types.SimpleNamespace, int) == [types.SimpleNamespace(), 0]
    assert "trust_hosts" in caplog.text


def test_exception_ends_the_loop():
    with pytest.raises(Diverged):
        run(diverge, lambda: time.sleep(3600))


def test_shared_memory_and_files_get_the_local_result(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    array = numpy.memmap("array.bin", dtype=int, shape=4, mode="w+")
    view = numpy.asarray(array)[2:]
    home = os.environ["HOME"]
    assert run(lambda: (array.sum().item(), os.environ["HOME"] == home)) == [(0, False)]
    run(lambda: array[:2].fill(1), lambda: view.fill(2), lambda: numpy.save("saved", 3))
    assert array.tolist() == [1, 1, 2, 2] and numpy.load("saved.npy") == 3
    assert "runs this loop on this machine" in caplog.text

    items = []
    with joblib.parallel_config(backend="mesh30k", hosts=HOSTS):
        joblib.Parallel(require="sharedmem")([joblib.delayed(items.append)(1)])
    assert items == [1]


def test_numpy_draws_differ(caplog):
    draw = numpy.random.rand
    assert len(set(run(*[lambda: draw()] * 3))) == 3 and not caplog.text
    generator = numpy.random.default_rng()
    assert len(set(run(*[lambda: generator.random()] * 2))) == 2
    assert "runs this loop on this machine" in caplog.text


def test_other_package_version_is_not_used(monkeypatch, caplog):
    monkeypatch.setattr(numpy, "__version__", "2.0.99")
    assert run(lambda: numpy.__version__) == ["2.0.99"]
    assert "2.0.99 here" in caplog.text
