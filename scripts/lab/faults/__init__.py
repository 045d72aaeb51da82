"""The fault test: a founded network whose machines fail. docs/design/faults.md describes it."""
