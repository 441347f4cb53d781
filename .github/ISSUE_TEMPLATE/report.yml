name: Bug or hardware report
description: Something fails, or you have tried RayOS on a real PC. We also want to hear of PCs that work.
body:
  - type: markdown
    attributes:
      value: Issues are public. Report vulnerabilities on the **Security** tab instead.
  - type: textarea
    id: what
    attributes:
      label: What happened?
      description: What did you type, what did you expect, and what did you get? Remove tokens and keys.
    validations:
      required: true
  - type: input
    id: machine
    attributes:
      label: Machine
      description: The model of the PC or mainboard and its firmware's version, or the emulator and its version.
    validations:
      required: true
  - type: textarea
    id: report
    attributes:
      label: Output of "device report"
      description: |
        Type `device report` at the console, or run `ssh NODE device report`. It has no secrets, serial numbers or network addresses.

        **Without a network:** boot the stick, wait a minute, and plug it into another computer. The report is in `boot.log` on its
        partition `RAYOS` (on Linux: `sudo mount /dev/sdX1 /mnt`). The rest of that file shows names and network addresses.
      render: text
  - type: textarea
    id: screen
    attributes:
      label: Photo of the screen
      description: |
        Only if you cannot get the report as text. If the boot hangs, first add the line `boot=verbose` to `rayos.cfg` on the stick.
        Cover any `token=` on the screen.
