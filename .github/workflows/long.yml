# The job `long` of `cargo x ci`: each week, on request, and before a release.
name: long

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  # Each step gets its own machine, because GitHub ends a job after six hours.
  list:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          names=$(cargo x ci long --list | jq -cnR '[inputs | split(" ")[0]]')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  long:
    needs: list
    uses: ./.github/workflows/checks.yml
    with:
      names: ${{ needs.list.outputs.names }}
