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
      label: The file report.txt
      description: |
        Boot the stick and type `selftest hardware`. Then plug the stick into another computer, and drag `report.txt` from its
        drive `RAYOS` into this field. The file has no secrets, serial numbers or network addresses.

        **If the boot fails or the keyboard does not work,** wait two minutes: the report is saved without a command.

        **On an installed node,** plug in the stick first, or paste what `ssh NODE selftest hardware` and `ssh NODE device report` print.
  - type: textarea
    id: screen
    attributes:
      label: Photo of the screen
      description: |
        Only if you cannot get the report as text. If the boot hangs, first add the line `boot=verbose` to `rayos.cfg` on the stick.
        Cover any `token=` on the screen.
