"""The installed package is compatible with the releases that harness/compat/releases records."""

import pytest

import tercet
from harness.compat.tools import nodes, program, python_api, surface


def each_release(name):
    return pytest.mark.parametrize("record", nodes.records(name), ids=lambda it: it.parent.name)


@each_release("python.txt")
def test_every_recorded_name_and_signature_remains(record):
    recorded = record.read_text().splitlines()
    assert len(recorded) > 500
    lost = surface.missing(recorded, python_api.observe())
    assert not lost, "the package has lost:\n" + "\n".join(lost)


@each_release("program.py")
def test_the_recorded_program_runs(record):
    with nodes.build() as build:
        program.run(build, record)


@pytest.mark.parametrize(
    ("changed", "is_compatible"),
    [
        ("def f(key: str, by: int = 1, more=None, *, ttl=None, other=0) -> int", True),
        ("def f(key: str | bytes = '', by: int = 1, ttl=None) -> int", True),
        ("def f(key: str, more=None, by: int = 1, *, ttl=None) -> int", False),
        ("def f(key: str, by: int = 1, *, ttl=None, more) -> int", False),
        ("def f(key: str, by: int = 1) -> int", False),
        ("def f(name: str, by: int = 1, *, ttl=None) -> int", False),
        ("def f(key: str, /, by: int = 1, *, ttl=None) -> int", False),
        ("def f(key: str, *, by: int = 1, ttl=None) -> int", False),
        ("def f(key: str, by: int = 2, *, ttl=None) -> int", False),
        ("def f(key: bytes, by: int = 1, *, ttl=None) -> int", False),
        ("def f(key: str, by: int = 1, *, ttl=None) -> int | None", False),
        ("async def f(key: str, by: int = 1, *, ttl=None) -> int", False),
    ],
)
def test_a_changed_signature_passes_only_if_old_calls_still_work(changed, is_compatible):
    def facts(signature):
        namespace = {}
        exec(f"{signature}: ...", namespace)
        return set(python_api.function_facts("f", namespace["f"]))

    lost = surface.missing(facts("def f(key: str, by: int = 1, *, ttl=None) -> int"), facts(changed))
    assert (not lost) == is_compatible, lost


def test_an_exception_that_loses_a_base_is_reported(monkeypatch):
    before = python_api.observe()
    monkeypatch.setattr(tercet, "InvalidArgument", type("InvalidArgument", (tercet.TercetError,), {}))
    assert surface.missing(before, python_api.observe()) == ["class tercet.InvalidArgument extends ValueError"]
