"""Prints the calls of the blocks from 1 to LAST, as the Python client decodes them: substrate_interface.py URL LAST"""

import json
import sys

from substrateinterface import SubstrateInterface

chain = SubstrateInterface(sys.argv[1])
blocks = [chain.get_block(block_number=number) for number in range(1, int(sys.argv[2]) + 1)]
calls = [extrinsic.value["call"] for block in blocks for extrinsic in block["extrinsics"]]
print(json.dumps([f"{call['call_module']}.{call['call_function']}" for call in calls]))
