"""This node beside other programs: the cases of `scripts/bench.sh versus` in the lab of lines."""
