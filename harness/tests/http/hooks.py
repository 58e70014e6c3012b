"""Keeps schemathesis from waiting: for a lock, for a message, or for a stream that does not end."""

import re

import schemathesis

NUMBER = r"([0-9]+\.?[0-9]*|\.[0-9]+)[ \t\r\n]*"
UNIT = r"(ns|us|µs|ms|s|secs?|seconds?|m|mins?|minutes?|h|hours?|d|days?)[ \t\r\n]*"
DURATION = re.compile(rf"[ \t\r\n]*({NUMBER}|({NUMBER}{UNIT})+)")


def is_duration(value):
    return len(str(value)) <= 13 and DURATION.fullmatch(str(value))


@schemathesis.hook
def before_call(context, case, kwargs):
    query = case.query if isinstance(case.query, dict) else {}
    for name in ("wait", "within"):
        if is_duration(query.get(name)):
            query[name] = "5ms"
    if case.path.endswith(("/watch", "/events")) and query.get("within") in (None, []):
        case.query = {**query, "within": "5ms"}
