"""Runs programs, waits for conditions, and reports progress."""

import shlex
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TypeVar

ROOT = Path(__file__).resolve().parents[3]
STARTED = time.monotonic()
T = TypeVar("T")


class Failure(Exception):
    """A command has failed, or something is not as it should be."""


def say(text: str) -> None:
    minutes, seconds = divmod(int(time.monotonic() - STARTED), 60)
    print(f"[{minutes:2}:{seconds:02}] {text}", flush=True)


def expect(holds: object, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def run(
    *words: str | Path,
    stdin: str = "",
    env: Mapping[str, str] | None = None,
    timeout: float | None = None,
    title: str = "",
) -> str:
    """The standard output of a command that has to succeed."""
    command = title or shlex.join(map(str, words))
    try:
        ended = subprocess.run(
            words, input=stdin, env=env, timeout=timeout, capture_output=True, text=True
        )
    except subprocess.TimeoutExpired:
        raise Failure(f"{command} has not ended after {timeout} s") from None
    output = (ended.stdout + ended.stderr)[-3000:]
    expect(ended.returncode == 0, f"{command} ends with code {ended.returncode}:\n{output}")
    return ended.stdout


def build(*words: str | Path) -> str:
    """As `run`, but the command's progress and errors go to the terminal."""
    ended = subprocess.run(words, stdout=subprocess.PIPE, text=True)
    expect(ended.returncode == 0, f"{words[0]} ends with code {ended.returncode}")
    return ended.stdout


def until(what: str, attempt: Callable[[], T | None], seconds: int = 300) -> T:
    """Repeats an attempt until it neither fails nor returns something empty."""
    deadline, last = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
            last = ""
        except (Failure, OSError) as error:
            last = f": {error}"
        time.sleep(1)
    raise Failure(f"waited {seconds} s in vain until {what}{last}")
