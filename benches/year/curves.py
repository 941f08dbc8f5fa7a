"""Draws the bytes of the newest point's restore over the year."""

import math
from dataclasses import dataclass

LEFT, TOP, WIDTH, HEIGHT, LEGEND_WIDTH = 44, 44, 460, 200, 200


@dataclass(frozen=True)
class Curve:
    name: str
    colour: str
    # Each measured night, with its ratio.
    points: list[tuple[int, float]]


def plot(curves: list[Curve]) -> list[str]:
    nights = curves[0].points[-1][0]
    highest = math.ceil(max(ratio for curve in curves for _, ratio in curve.points))

    def x(night: int) -> float:
        return LEFT + WIDTH * night / nights

    def y(ratio: float) -> float:
        return TOP + HEIGHT * (1 - ratio / highest)

    parts = []
    for ratio in range(highest + 1):
        parts += [
            f'<path d="M{LEFT} {y(ratio):.0f}h{WIDTH}" stroke="#e2e8f0"/>',
            f'<text x="{LEFT - 6}" y="{y(ratio) + 4:.0f}" text-anchor="end">{ratio}</text>',
        ]
    for night in range(0, nights + 1, 60):
        parts.append(f'<text x="{x(night):.0f}" y="{TOP + HEIGHT + 18}" text-anchor="middle">{night}</text>')
    for curve in curves:
        points = " ".join(f"{x(night):.0f},{y(ratio):.0f}" for night, ratio in curve.points)
        parts.append(f'<polyline points="{points}" fill="none" stroke="{curve.colour}" stroke-width="2"/>')
    return parts


def legend(curves: list[Curve]) -> list[str]:
    parts = []
    for number, curve in enumerate(curves):
        left, top = LEFT + WIDTH + 20, TOP + 10 + 22 * number
        parts += [
            f'<path d="M{left} {top - 4}h20" stroke="{curve.colour}" stroke-width="3"/>',
            f'<text x="{left + 26}" y="{top}">{curve.name}</text>',
        ]
    return parts


def chart(disk: str, curves: list[Curve]) -> str:
    size = f'width="{LEFT + WIDTH + LEGEND_WIDTH}" height="{TOP + HEIGHT + 32}"'
    title = f"{disk}: bytes of the newest point's restore, over those from a fresh vault, by night"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1a202c">',
        f'<rect {size} fill="#ffffff"/>',
        f'<text x="16" y="22" font-weight="bold">{title}</text>',
        *plot(curves),
        *legend(curves),
        "</svg>",
    ]
    return "\n".join(parts) + "\n"
