"""Hiding the passwords of URLs in any text that an operator sees."""

import re
from urllib.parse import unquote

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
_PORT = r"\d{1,5}\b"
_NO_END = rf'(?!"[,:}}\]]|{_SLASHES})'  # A password may contain any sign, so only the end of the URL limits it.
_PASSWORD_AFTER_USER = re.compile(
    rf"""((?:(?P<web>https?)|(?<!http)(?<!https)){_SLASHES}(?>(?P<host>localhost|[\w-]+\.[\w.-]+):|[^\s/:"\[]*:))
    (?!\d+\\*["'])  # This is a port. On the web, an @ may follow one in /@ann, in a parameter, or after a clear host.
    (?(web)(?!{_PORT}(?=\\*[/?])(?(host)|(?:[^\s:@]*/@|[^\s:@?]*\?[^\s:@=]*=))))
    (?:(?:{_NO_END}\S)+
    | (?!{_PORT}|\s)(?:{_NO_END}[^\n@])++(?:{_NO_END}\S)*)  # What cannot be a port may go on after a space.
    (?=@)
    """,
    re.VERBOSE,
)
_PASSWORD_IN_QUERY = re.compile(
    r"""((?:[?&;]|\\u0026)  # Go's JSON escapes each ampersand.
    (?!\w{1,30}_password=(?:true|false|[01])(?![^\s&"'\\<]|'\w))  # This is a flag, such as forgot_password.
    \w{0,30}(?:password|pwd|odbc_connect)=)
    (?:\{[^{}\n]*\}|[^\s&"'\\]|'\w|\\++(?!u0026|["n]))+  # ODBC puts braces around a password with special signs.
    (?:[ ][^\n&;="]*?(?=(?:[&;]|\\u0026)\w[\w ]{0,30}=))?  # It goes on after a space if another parameter follows.
    """,
    re.IGNORECASE | re.VERBOSE,
)
# Other texts look like user/password@host too, such as actions/checkout@v4. So this needs Oracle's name or address.
_PASSWORD_OF_ORACLE = re.compile(
    rf"""((?:(?P<named>oracle[\w+:]{{0,30}}(?:[:=]|{_SLASHES})|sqlplus(?:[ ]-\w)*[ ])|(?<![\w$\#/.-]))[\w$\#]++\\*+/)
    (?:\\*"[^"/\n]+"|[^\s"/@]+)
    (?=@(?(named)|(?:\\*/\\*/|\(|[\w.-]+:{_PORT})))
    """,
    re.IGNORECASE | re.VERBOSE,
)
_ENCODED_SIGN = re.compile("%(?:2[56BF]|3[ABDF]|40)", re.IGNORECASE)  # These are the signs %&+/:;=? and @.
_PARAMETER = re.compile(r"""(?<![^\s&="<>])(?=[^\s&="<>%]*+%)[^\s&="<>]+""")  # It finds only those that have a %.
_LONGEST_URL = 20_000


def redact(text: str, decodings: int = 3) -> str:
    """Replace MongoDB's connection strings, and the passwords of all other URLs.

    A URL may have been percent-encoded up to `decodings` times. It is shown decoded if it has a password.
    """

    def redact_decoded(match: re.Match[str]) -> str:
        decoded = _ENCODED_SIGN.sub(lambda sign: unquote(sign[0]), match[0])
        hidden = decoded if decoded == match[0] else redact(decoded, decodings - 1)
        return match[0] if hidden == decoded else hidden

    for password in _PASSWORD_AFTER_USER, _PASSWORD_IN_QUERY, _PASSWORD_OF_ORACLE:
        text = password.sub(r"\1***", text)
    text = _CONNECTION_STRING.sub("[connection string]", text)
    return _PARAMETER.sub(redact_decoded, text) if decodings and "%" in text else text


def redacted_start[T: (str, bytes)](value: T, length: int) -> T:
    """Return the start of the redacted text or blob. A URL that was cut first could no longer be recognized."""
    start = value[: length + _LONGEST_URL]
    if isinstance(start, bytes):
        return redact(start.decode(errors="surrogateescape")).encode(errors="surrogateescape")[:length]
    return redact(start)[:length]
