"""Hiding the passwords of URLs in any text that an operator sees."""

import re

# JSON may write a slash as \/, and each further level of quoting adds backslashes.
_SLASHES = r":\\*/\\*/"
_CONNECTION_STRING = re.compile(
    rf"""mongodb(\+srv)?{_SLASHES}(?=\S)
    (?!\.\.\.|…|\[user:password@\]|host(,host)?/database(?!\S))  # The extension's errors give these as advice.
    (((?!",)[^\s/])*@)?  # A password may contain quotes.
    ([^\s"'<>\\]|'\w|\\+(/|u00))*  # The rest ends at a closing quote, a tag or an escape such as \n.
    """,
    re.IGNORECASE | re.VERBOSE,
)
_PASSWORD_AFTER_USER = re.compile(
    rf"""((?:(https?)|(?<!http)(?<!https)){_SLASHES}[^\s/:"\[]*:)
    (?!\d+\\*["'])(?(2)(?!\d+\\*[/?]))  # This is a port. Only on the web is an @ usual after a port.
    (?:(?!"[,:}}\]]|{_SLASHES})\S)+  # A password may contain any sign, so only the end of the URL limits it.
    (?=@)
    """,
    re.VERBOSE,
)
_PASSWORD_IN_QUERY = re.compile(
    r"""((?:[?&;]|\\u0026)\w{0,30}(?:password|pwd|odbc_connect)=)  # Go's JSON escapes each ampersand.
    (?:[^\s&"'\\]|'\w|\\++(?!u0026|["n]))+
    """,
    re.IGNORECASE | re.VERBOSE,
)
_LONGEST_URL = 20_000


def redact(text: str) -> str:
    """Replace MongoDB's connection strings, and the passwords of all other URLs."""
    text = _CONNECTION_STRING.sub("[connection string]", text)
    return _PASSWORD_IN_QUERY.sub(r"\1***", _PASSWORD_AFTER_USER.sub(r"\1***", text))


def redacted_start(text: str, length: int) -> str:
    """Return the first characters of the redacted text. A URL that was cut first could no longer be recognized."""
    return redact(text[: length + _LONGEST_URL])[:length]
