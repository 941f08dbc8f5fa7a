"""Draws the bytes of the newest point's restore over the year, with one panel for each disk."""

import math

from figures import Ageing, Results

PANEL, WIDTH, HEIGHT, TOP = 290, 230, 200, 58
COLOURS = ["#a0aec0", "#ed8936", "#2d3748", "#2b6cb0", "#38a169", "#805ad5", "#c53030"]


def panel(left: int, disk: str, years: dict[str, Ageing]) -> list[str]:
    curves = [year.restores() for year in years.values()]
    nights = curves[0][-1][0]
    highest = math.ceil(max(ratio for curve in curves for _, ratio in curve))

    def x(night: int) -> float:
        return left + WIDTH * night / nights

    def y(ratio: float) -> float:
        return TOP + HEIGHT * (1 - ratio / highest)

    parts = [f'<text x="{left}" y="{TOP - 12}">{disk}</text>']
    for ratio in range(highest + 1):
        parts += [
            f'<path d="M{left} {y(ratio):.0f}h{WIDTH}" stroke="#e2e8f0"/>',
            f'<text x="{left - 6}" y="{y(ratio) + 4:.0f}" text-anchor="end">{ratio}</text>',
        ]
    for night in range(0, nights + 1, 90):
        parts.append(f'<text x="{x(night):.0f}" y="{TOP + HEIGHT + 18}" text-anchor="middle">{night}</text>')
    for curve, colour in zip(curves, COLOURS, strict=False):
        points = " ".join(f"{x(night):.0f},{y(ratio):.0f}" for night, ratio in curve)
        parts.append(f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>')
    return parts


def legend(names: list[str]) -> list[str]:
    parts = []
    for number, (name, colour) in enumerate(zip(names, COLOURS, strict=False)):
        left, top = 40 + 210 * (number % 4), TOP + HEIGHT + 44 + 20 * (number // 4)
        parts += [
            f'<path d="M{left} {top - 4}h20" stroke="{colour}" stroke-width="3"/>',
            f'<text x="{left + 26}" y="{top}">{name}</text>',
        ]
    return parts


def chart(results: Results) -> str:
    size = f'width="{20 + PANEL * len(results)}" height="{TOP + HEIGHT + 80}"'
    title = "Bytes of the newest point's restore, over those from a fresh vault, by night"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="13" fill="#1a202c">',
        f'<rect {size} fill="#ffffff"/>',
        f'<text x="16" y="22" font-weight="bold">{title}</text>',
    ]
    for number, (disk, years) in enumerate(results.items()):
        parts += panel(40 + PANEL * number, disk, years)
    parts += legend(list(next(iter(results.values()))))
    return "\n".join([*parts, "</svg>"]) + "\n"
