"""The node's figure divided by that of the best other side. Each side is a program with one of its settings."""

from results import Result

# Name of this project's side.
OWN = "nsn"


def over_highest(name: str, unit: str, sides: dict[str, float], at_least: float = 1) -> Result:
    best = max(value for side, value in sides.items() if side != OWN)
    return Result(name, sides[OWN] / best, f"x the best other's {unit}", at_least=at_least, detail=sides)


def over_lowest(name: str, unit: str, sides: dict[str, float], at_most: float = 1) -> Result:
    best = min(value for side, value in sides.items() if side != OWN)
    return Result(name, sides[OWN] / best, f"x the best other's {unit}", at_most=at_most, detail=sides)
