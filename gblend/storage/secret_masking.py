"""Masks the logins of URLs in a text, and the secrets that environment variables hold."""

import json
import re
from collections.abc import Iterator, Mapping
from urllib.parse import quote, quote_plus, unquote

MASK = "***"

MIN_SECRET_LENGTH = 8
"""Shortest value of a variable that is masked. Shorter values would also match ordinary words and numbers."""

URL_LOGIN = re.compile(
    r"""
      (?<=://) (?<!file://) (?!arn:)
      [^\s/:"'\[]* :                       # A user,
      (?!\d+[/"'])                         # no port,
      (?P<password> (?:(?!://)\S)* ) (?=@) # and all up to the last @: passwords are often pasted without escapes.
    | (?: (?<=http://) | (?<=https://) )   # With other schemes, a name alone is a user or a container of Azure.
      (?P<token> [^\s/:?\#"'<>]+ ) (?=@)
    """,
    re.VERBOSE | re.IGNORECASE,
)

SECRET_NAME = re.compile(
    r"""
    (   token | secret | password | passwd | passphrase | credential | signature | authorization
      | (api | access | account | private | secret) key | connection_?string
      | (^ | [_.-]) (key | key_id | pass | pat | sig) | _pwd
    ) (_?\d+)? $
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""Finds the names of secrets: of variables, of keys in JSON, and of the parts of a connection string."""

ASSIGNMENT = re.compile(r"(?<![\w.-])(?P<name>[\w.-]+)=(?=(?P<value>[^\s;&,]+))")
"""Finds the parts of a connection string, of a query or of a list of options."""


def mask_secrets(text: str, environment: Mapping[str, str]) -> str:
    """Replace the secrets in a text by `MASK`.

    >>> mask_secrets("git+https://abc@host/a@main: key 12345678", {"FSSPEC_S3": '{"secret": "12345678"}'})
    'git+https://***@host/a@main: key ***'
    """
    parts = {part for secret in _secrets_in("", environment) for part in (secret, *map(str.strip, secret.splitlines()))}
    secrets = {form for part in parts for form in _printed_forms(part)}
    text = URL_LOGIN.sub(MASK, text)
    for secret in sorted(secrets, key=len, reverse=True):  # One secret may be a part of another.
        if len(secret) >= MIN_SECRET_LENGTH:
            text = text.replace(secret, MASK)
    return text


def _secrets_in(name: str, value: object) -> Iterator[str]:
    """Yield the value of a variable if its name is that of a secret, and the secrets that it holds as parts."""
    if isinstance(value, Mapping):
        for key, each in value.items():
            yield from _secrets_in(key, each)
    elif isinstance(value, list):
        for each in value:
            yield from _secrets_in(name, each)
    elif isinstance(value, str):
        if SECRET_NAME.search(name):
            yield value
        yield from (match["password"] or match["token"] or "" for match in URL_LOGIN.finditer(value))
        yield from (
            part["value"].strip("\"'") for part in ASSIGNMENT.finditer(value) if SECRET_NAME.search(part["name"])
        )
        yield from _secrets_in(name, _parsed(value))


def _parsed(value: str) -> object:
    """Return the JSON object or array that a variable holds; None if it holds anything else."""
    try:
        return json.loads(value) if value.lstrip().startswith(("{", "[")) else None
    except ValueError:
        return None


def _printed_forms(secret: str) -> set[str]:
    """Return a secret as it is, in Python's and JSON's quotes, and in and out of a URL."""
    if len(secret) < MIN_SECRET_LENGTH:
        return set()
    as_bytes = secret.encode(errors="backslashreplace")
    escaped = {
        repr(secret)[1:-1],
        json.dumps(secret)[1:-1],
        quote(as_bytes),
        quote(as_bytes, safe=""),
        quote_plus(as_bytes),
    }
    return {secret, unquote(secret), *escaped}
