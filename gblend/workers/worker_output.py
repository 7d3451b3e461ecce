"""Forward a worker's log records, warnings and printed output, which the driver shows as if they were its own."""

import io
import logging
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from typing import Any, Literal

from gblend.process.logs import LOGGER, handle_log
from gblend.storage.job_log import add_to_log


@dataclass(frozen=True, kw_only=True, slots=True)
class Logged:
    """A record of any logger, with its message and traceback as text."""

    name: str
    level: int
    text: str
    filename: str
    line: int
    is_handled: bool = False
    """Whether custom code has configured logging in the worker, so that Python's last resort need not print it."""

    def show(self) -> None:
        """Pass the record to the handlers of the logger with the same name."""
        logger = logging.getLogger(self.name)
        if logger.isEnabledFor(self.level) and (logger.hasHandlers() or not self.is_handled):
            logger.handle(logger.makeRecord(self.name, self.level, self.filename, self.line, self.text, (), None))


@dataclass(frozen=True, kw_only=True, slots=True)
class Warned:
    """A warning that has passed the filters of the worker."""

    text: str
    category: type[Warning]
    """The nearest built-in class, which the driver need not import."""
    filename: str
    line: int

    def show(self) -> None:
        """Issue the warning again, so that the filters of this process apply, too."""
        add_to_log(f"{self.filename}:{self.line}: {self.category.__name__}: {self.text}")
        warnings.warn_explicit(self.text, self.category, self.filename, self.line)


@dataclass(frozen=True, kw_only=True, slots=True)
class Printed:
    """Whole lines of standard output or standard error."""

    text: str
    stream: Literal["stdout", "stderr"]

    def show(self) -> None:
        """Write the lines to the same stream.

        With ``--quiet``, standard output is for the result alone.
        """
        add_to_log(self.text)
        is_quiet = LOGGER.level >= logging.ERROR
        print(self.text, file=sys.stderr if is_quiet else getattr(sys, self.stream), flush=True)


Output = Logged | Warned | Printed


class _RootHandlers(list[logging.Handler]):
    """Leaves out the console handler that `logging.warning` adds by itself. It would show every record twice."""

    def append(self, handler: logging.Handler) -> None:
        is_console = getattr(handler, "stream", None) is sys.stderr
        if not (is_console and getattr(handler.formatter, "_fmt", None) == logging.BASIC_FORMAT):
            super().append(handler)


_custom_handlers = _RootHandlers()
"""Handlers that custom code has given the root logger. They outlive a task, because a module is imported once."""


def log_levels() -> dict[str, int]:
    """Return the log levels that are set in this process, by logger name.

    The root logger's name is empty.
    """
    loggers = list(logging.root.manager.loggerDict.items())
    levels = {name: each.level for name, each in loggers if isinstance(each, logging.Logger) and each.level}
    return {"": logging.root.level, **{name: level for name, level in levels.items() if not name.startswith("ray")}}


@contextmanager
def forward_output(send: Callable[[Output], object], levels: Mapping[str, int]) -> Iterator[None]:
    """Send the output of this process during a ``with`` block. ``levels`` are the driver's `log_levels`."""

    def send_warning(message: Warning | str, category: type[Warning], filename: str, line: int, *_: object) -> None:
        built_in = next(each for each in category.__mro__ if each.__module__ == "builtins")
        send(Warned(text=str(message), category=built_in, filename=filename, line=line))

    root, handler = logging.root, _SendingHandler(send)
    for name, level in levels.items():
        if name or not _custom_handlers:
            logging.getLogger(name).setLevel(level)
    # The handler is above the root logger, because `logging.basicConfig` does nothing if the root logger has one.
    driver = logging.Logger("driver")
    driver.addHandler(handler)
    former = root.handlers, root.parent, warnings.showwarning
    root.handlers, root.parent, warnings.showwarning = _custom_handlers, driver, send_warning
    try:
        with (
            handle_log(handler.handle),
            redirect_stdout(_text_stream(stdout := _SendingBuffer(send, "stdout"))),
            redirect_stderr(_text_stream(stderr := _SendingBuffer(send, "stderr"))),
            closing(stdout),
            closing(stderr),
        ):
            yield
    finally:
        _custom_handlers[:] = root.handlers
        root.handlers, root.parent, warnings.showwarning = former


class _SendingHandler(logging.Handler):
    """Sends records as plain values.

    The records of a `QueueHandler` keep their ``extra``, which may not be picklable.
    """

    def __init__(self, send: Callable[[Output], object]) -> None:
        super().__init__()
        self._send = send

    def emit(self, record: logging.LogRecord) -> None:
        try:
            text = self.format(record)
        except Exception:  # Like all handlers, this one reports a faulty log call on standard error, and goes on.
            self.handleError(record)
            return
        is_handled = bool(logging.root.handlers) and record.name.partition(".")[0] != LOGGER.name
        self._send(
            Logged(
                name=record.name,
                level=record.levelno,
                text=text,
                filename=record.pathname,
                line=record.lineno,
                is_handled=is_handled,
            )
        )


def _text_stream(buffer: Any) -> io.TextIOWrapper:
    return io.TextIOWrapper(buffer, encoding="utf-8", errors="backslashreplace", write_through=True)


class _SendingBuffer(io.BufferedIOBase):
    """Sends whole lines, so that the lines of several workers do not mix.

    Libraries may keep the buffer after a task.
    """

    def __init__(self, send: Callable[[Output], object], stream: Literal["stdout", "stderr"]) -> None:
        self.name, self._send, self._rest = f"<{stream}>", send, b""
        self._stream: Literal["stdout", "stderr"] = stream

    def writable(self) -> bool:
        return True

    def write(self, data: Any, /) -> int:
        lines, newline, self._rest = (self._rest + bytes(data)).rpartition(b"\n")
        if newline:
            self._send(Printed(text=lines.decode(errors="backslashreplace"), stream=self._stream))
        return len(data)

    def fileno(self) -> int:
        """Return the descriptor of the worker's own log, for child processes and `faulthandler`."""
        return 1 if self._stream == "stdout" else 2

    def close(self) -> None:
        if self._rest:
            self.write(b"\n")
