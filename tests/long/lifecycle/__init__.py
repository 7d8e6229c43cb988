"""A seeded walk through the manual's procedures. After each, it crashes what the deployment claims to survive.

    PYTHONPATH=tests .venv/bin/python -m long.lifecycle --seed 1 --walks 1

| Module | Job |
|---|---|
| `deployment`, `configuration` | What a seed deploys, and the members' files |
| `network`, `member`, `site` | Machines, processes, and all of them together |
| `access`, `report`, `tools` | Connections, the sentinels' status, and the command line |
| `writers`, `backup` | What runs all the time |
| `membership`, `maintenance` | The procedures |
| `releases` | The steps that differ in the previous release |
| `checks`, `walk` | The invariants, and the order of it all |
"""
