//! Capacities of the device drivers.

use rayos_base::limits::{IO_PIECES_MAX, LINE_MAX};

limits! {
    /// PCI functions; each has one bit in a 64-bit word.
    PCI_FUNCTIONS_MAX = 64;
    /// Drivers, including those whose device was unplugged.
    DRIVERS_MAX = 32;
    /// Hot-plug slots; each has one bit in a 64-bit word.
    HOT_PLUG_SLOTS_MAX = 32;
    /// Legacy interrupt lines shared by PCI devices.
    DEVICE_LINES_MAX = 8;
    /// Protocol errors after which a device is disabled until `device reset`.
    DEVICE_ERRORS_MAX = 5;
    /// Bytes of the text that explains a device's state in the device list.
    DEVICE_REASON_BYTES = 120;
    /// Queues listed per device.
    DEVICE_QUEUES_SHOWN_MAX = 4;
    /// Entries of a virtqueue; devices offer 256.
    VIRTIO_QUEUE_ENTRIES_MAX = 256;
    /// Network ports; each has buffers of its own.
    NETWORK_PORTS_MAX = 4;
    /// Cores dedicated to forwarding frames; each has its own queue pair on every NIC.
    FORWARDING_CORES_MAX = 4;
    /// Send buffers of a port, for frames of normal size.
    NETWORK_SEND_FRAMES_MAX = 256;
    /// Send buffers of up to 64 KiB, which the device splits into frames.
    NETWORK_SEND_SEGMENTS_MAX = 64;
    /// Unread input events per tenant; new events are dropped while the queue is full.
    INPUT_TENANT_EVENTS_MAX = 64;
    /// Entropy devices; the second one is a spare.
    ENTROPY_SOURCES_MAX = 2;
    /// Virtio consoles; each needs memory for a shell session.
    VIRTIO_CONSOLES_MAX = 1;
    /// Virtual displays; each needs memory for a shell session and a frame buffer.
    DISPLAYS_MAX = 1;
    /// Buffered random bytes.
    ENTROPY_BYTES = 256;
    /// Receive buffer of the virtio console.
    VIRTIO_CONSOLE_RECEIVE_BYTES = 4096;
    /// Send buffer of the virtio console.
    VIRTIO_CONSOLE_TRANSMIT_BYTES = 16 * 1024;
    /// Buffers shared with the virtio console, for each direction.
    VIRTIO_CONSOLE_BUFFERS = 8;
    /// Bytes of the virtual display's frame buffer: 2560 x 1600 pixels.
    GPU_DISPLAY_BYTES_MAX = 16_384_000;
    /// Concurrent commands of a GPU.
    GPU_COMMANDS_MAX = 4;
    /// Unread events of a virtio input device.
    VIRTIO_INPUT_EVENTS_MAX = 64;
    /// Input devices.
    INPUT_DEVICES_MAX = 6;
    /// Devices on one USB controller, hubs included.
    USB_DEVICES_MAX = 32;
    /// Key events per USB controller per tick; one HID report can produce up to 20.
    USB_KEY_EVENTS_MAX = 64;
    /// Receive buffer of the serial port.
    SERIAL_RECEIVE_BYTES = 4096;
    /// Send buffer of the serial port.
    SERIAL_TRANSMIT_BYTES = 16 * 1024;
}

const _: () = assert!(PCI_FUNCTIONS_MAX <= 64 && HOT_PLUG_SLOTS_MAX <= 64);
const _: () = assert!(SERIAL_TRANSMIT_BYTES >= 4 * LINE_MAX);
const _: () = assert!(IO_PIECES_MAX + 2 <= VIRTIO_QUEUE_ENTRIES_MAX);
