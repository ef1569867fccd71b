"""Runs commands in a terminal, and writes what they showed as an animated SVG.

    recording.py OUT.svg 'COMMAND'...

A command that asks a question gets the answer yes.

Each line of text is one element that is visible for a while. A viewer without animations, or one
whose user has turned them off, shows the last screen.
"""

import contextlib
import os
import pty
import shlex
import sys
import termios
import time
from dataclasses import dataclass
from html import escape
from pathlib import Path

import pyte

COLUMNS, ROWS = 86, 29
COLUMN_PX, ROW_PX, MARGIN_PX = 8.5, 17, 14
LAST_SCREEN_S = 12
STYLE = """
rect { fill: #f6f8fa; } text { fill: #1f2328; font: 14px ui-monospace, Menlo, monospace; }
@media (prefers-color-scheme: dark) { rect { fill: #12161d; } text { fill: #e6edf3; } }
@media (prefers-reduced-motion) { text { animation: none !important; } }
text { white-space: pre; } .gone { opacity: 0; }
"""


@dataclass
class Line:
    """A line of text and the time span in which it is visible. The last screen's lines stay."""

    row: int
    text: str
    from_s: float
    until_s: float | None = None


def record(commands: list[str]) -> list[Line]:
    screen = pyte.Screen(COLUMNS, ROWS)
    terminal = pyte.ByteStream(screen)
    child, output = pty.fork()
    if child == 0:
        termios.tcsetwinsize(0, (ROWS, COLUMNS))
        steps = (f"echo {shlex.quote('$ ' + it)}; sleep 1; {it}" for it in commands)
        os.execvp("sh", ["sh", "-ec", "; sleep 3; echo; ".join(steps)])
    lines: list[Line] = []
    shown: dict[int, Line] = {}
    begun = time.monotonic()
    # Linux ends a terminal's output with an error.
    with contextlib.suppress(OSError):
        while chunk := os.read(output, 1 << 16):
            terminal.feed(chunk)
            now = time.monotonic() - begun
            for row, text in enumerate(map(str.rstrip, screen.display)):
                if row in shown and shown[row].text == text:
                    continue
                if row in shown:
                    shown[row].until_s = now
                shown[row] = Line(row, text, now)
                lines.append(shown[row])
            time.sleep(0.4)
            if chunk.endswith(b"[y/N] "):
                time.sleep(3)
                os.write(output, b"y\n")
    if os.waitpid(child, 0)[1]:
        sys.exit("\n".join(["the command failed:", *screen.display]))
    return [line for line in lines if line.text]


def draw(lines: list[Line], title: str) -> str:
    total_s = lines[-1].from_s + LAST_SCREEN_S
    rules, texts = [], []
    for number, line in enumerate(lines):
        begin, end = (100 * at / total_s for at in (line.from_s, line.until_s or total_s))
        frames = f"0%,{end:.2f}%{{opacity:0}}{begin:.2f}%{{opacity:1}}"
        rules.append(f"@keyframes l{number}{{{frames}}}")
        gone = "" if line.until_s is None else ' class="gone"'
        place = f'x="{MARGIN_PX}" y="{MARGIN_PX + ROW_PX * (line.row + 1) - 4}"'
        style = f'style="animation:l{number} {total_s:.1f}s step-end infinite"'
        texts.append(f"<text{gone} {place} {style}>{escape(line.text)}</text>")
    width, height = COLUMNS * COLUMN_PX + 2 * MARGIN_PX, ROWS * ROW_PX + 2 * MARGIN_PX
    size = f'width="{width:g}" height="{height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {width:g} {height}">',
        f"<title>{escape(title)}</title>",
        f"<style>{STYLE}{''.join(rules)}</style>",
        f'<rect {size} rx="8"/>',
    ]
    return "\n".join([*parts, *texts, "</svg>\n"])


if __name__ == "__main__":
    out, *words = sys.argv[1:]
    Path(out).write_text(draw(record(words), f"A recording of {', '.join(words)}"))
