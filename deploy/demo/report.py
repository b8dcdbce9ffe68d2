"""Prints the steps of the demo and the verdict on each claim."""

import time

BEGAN = time.monotonic()
failures: list[str] = []


class Failure(Exception):
    """The demo cannot go on. The text says why, in one line."""


def say(text: str) -> None:
    print(text, flush=True)


def tell(text: str) -> None:
    """Prints a line with the time since the start."""
    say(f"{time.monotonic() - BEGAN:6.1f} s  {text}")


def step(text: str) -> None:
    say("")
    tell(f"== {text}")


def claim(text: str, holds: bool, detail: str = "") -> None:
    """Prints whether a claim holds, and records a claim that does not."""
    if not holds:
        failures.append(text)
    tell(f"{'PASS' if holds else 'FAIL'}  {text}")
    if detail:
        say(f"                {detail}")
