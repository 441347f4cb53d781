/* The kernel in the top 2 GiB. Physical addresses count for QEMU's -kernel (PVH);
   the bootloader of the disk images chooses its own. Each segment has one
   protection, and each begins on a page.

   What the file holds of a segment is measured, so its end has a name of its own,
   in front of the padding to the next page: __*_file_end. Every section that is
   loaded has its place here; a stranger would lie beyond these names. */
ENTRY(_start)

KERNEL_BASE = 0xffffffff80000000;

PHDRS
{
    rodata PT_LOAD FLAGS(4);
    note PT_NOTE FLAGS(4);
    text PT_LOAD FLAGS(5);
    data PT_LOAD FLAGS(6);
}

SECTIONS
{
    . = KERNEL_BASE + 2M;
    __rodata_start = .;
    .note.Xen : AT(ADDR(.note.Xen) - KERNEL_BASE) { KEEP(*(.note.Xen)) } :rodata :note
    .bootloader-config : AT(ADDR(.bootloader-config) - KERNEL_BASE) { KEEP(*(.bootloader-config)) } :rodata
    .rodata : AT(ADDR(.rodata) - KERNEL_BASE) { *(.rodata .rodata.*) } :rodata
    .eh_frame_hdr : AT(ADDR(.eh_frame_hdr) - KERNEL_BASE) { *(.eh_frame_hdr) } :rodata
    .eh_frame : AT(ADDR(.eh_frame) - KERNEL_BASE) { *(.eh_frame) } :rodata
    .rayos_symbols : AT(ADDR(.rayos_symbols) - KERNEL_BASE) {
        __symbols_start = .;
        KEEP(*(.rayos_symbols))
        /* Room for the names and lines of the code. build.rs sets the share. */
        . += SIZEOF(.text) * SYMBOLS_PERCENT / 100;
        __symbols_end = .;
    } :rodata
    __rodata_file_end = .;
    . = ALIGN(4K);
    __rodata_end = .;
    __text_start = .;
    .text : AT(ADDR(.text) - KERNEL_BASE) { *(.text .text.*) } :text
    __text_file_end = .;
    . = ALIGN(4K);
    __text_end = .;
    __data_start = .;
    .data : AT(ADDR(.data) - KERNEL_BASE) { *(.data .data.*) *(.got .got.*) } :data
    __data_file_end = .;
    .bss : AT(ADDR(.bss) - KERNEL_BASE) { *(.bss .bss.*) *(COMMON) } :data
    . = ALIGN(4K);
    __data_end = .;
    /DISCARD/ : { *(.comment) *(.gnu.*) }
}
