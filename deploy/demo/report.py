"""Prints the demo's steps and the result of each check."""

import time

BEGAN = time.monotonic()
failures: list[str] = []


class Failure(Exception):
    """An error that stops the demo. Its message is a one-line explanation."""


def say(text: str) -> None:
    print(text, flush=True)


def tell(text: str) -> None:
    """Prints a line, prefixed with the seconds since the demo started."""
    say(f"{time.monotonic() - BEGAN:6.1f} s  {text}")


def step(text: str) -> None:
    say("")
    tell(f"== {text}")


def claim(text: str, holds: bool, detail: str = "") -> None:
    """Prints PASS or FAIL for a check, and adds a failed check to `failures`."""
    if not holds:
        failures.append(text)
    tell(f"{'PASS' if holds else 'FAIL'}  {text}")
    if detail:
        say(f"                {detail}")
