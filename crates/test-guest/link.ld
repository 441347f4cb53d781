/* The header of the Linux boot protocol, then the program from 2 MiB on. */
ENTRY(start)
SECTIONS {
    . = 0x200000 - 0x400;
    .text : { KEEP(*(.header)) *(.text .text.*) }
    .data : { *(.rodata .rodata.* .data .data.* .got) }
    .bss : { *(.bss .bss.*) }
    /DISCARD/ : { *(.eh_frame*) }
}
