"""Generates variations of valid requests. Each has a description and the varied value."""

import copy
import json

from valid import ENUMERATED


def compact(value):
    return json.dumps(value, separators=(",", ":"))


def dotted(path):
    return ".".join(map(str, path))


def fields(value, path=()):
    """Yields the path and the value of everything inside a document."""
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else []
    for key, inner in items:
        yield (*path, key), inner
        yield from fields(inner, (*path, key))


def replaced(body, path, value):
    if not path:
        return value
    body = copy.copy(body)
    body[path[0]] = replaced(body[path[0]], path[1:], value)
    return body


def bodies(body):
    yield "valid", body
    yield "unknown field", {**body, "Unknown": None}
    for path, value in fields(body):
        name = path[-2] if isinstance(path[-1], int) else path[-1]
        if name == path[-1] and name[0].isupper():
            yield f"{dotted(path)}=null", replaced(body, path, None)
        if name in ENUMERATED and isinstance(value, str):
            yield f"{dotted(path)}={value.swapcase()}", replaced(body, path, value.swapcase())
        if isinstance(value, dict) and "80/tcp" in value:
            for port in ["80/TCP", "80", "80/"]:
                yield f"{dotted(path)} has {port}", replaced(body, path, {port: value["80/tcp"]})


def filters(pairs):
    found = [None, {}, {"unknown": ["x"]}, {"unknown": None}]
    for pair in pairs.split():
        key, value = pair.split("=", 1)
        found.append({key.title(): [value]})
        found += [{key: values} for values in ([value], [value.upper()], [value, value], ["other"], {value: False}, None)]
    return dict.fromkeys(map(compact, found))
