//! Capacities of the device drivers.

use rayos_base::limits::{IO_SEGMENTS_MAX, LINE_MAX};

limits! {
    /// Maximum number of driver instances, including those whose device was unplugged.
    DRIVERS_MAX = 32;
    /// Maximum number of hot-plug slots with an interrupt. Further slots are polled once a second.
    HOT_PLUG_SLOTS_MAX = 32;
    /// Maximum number of IOMMUs that are turned off at boot. A server has about ten per socket.
    IOMMUS_MAX = 48;
    /// Maximum number of legacy interrupt lines that PCI devices share.
    DEVICE_LINES_MAX = 8;
    /// Number of protocol errors after which a device is disabled. `device reset` enables it again.
    DEVICE_ERRORS_MAX = 5;
    /// Maximum length of the text that explains a device's state in `device list`, in bytes.
    DEVICE_REASON_BYTES = 120;
    /// Maximum number of queues listed per device.
    DEVICE_QUEUES_SHOWN_MAX = 4;
    /// Maximum number of entries in a virtqueue. This matches the size that devices offer.
    VIRTIO_QUEUE_ENTRIES_MAX = 256;
    /// Maximum number of network ports. Each has its own buffers.
    NETWORK_PORTS_MAX = 4;
    /// Maximum number of cores dedicated to forwarding frames. Each has a queue pair on every NIC.
    FORWARDING_CORES_MAX = 4;
    /// Maximum number of receive buffers of other PCI cards. They hold 5 ms at 2.5 Gbit/s. Small machines use fewer.
    CARD_RECEIVE_FRAMES_MAX = 1024;
    /// Maximum number of send buffers for ordinary frames, per network port.
    NETWORK_SEND_FRAMES_MAX = 256;
    /// Maximum number of large send buffers (up to 64 KiB), which the device splits into frames.
    NETWORK_SEND_SEGMENTS_MAX = 64;
    /// Maximum number of unread input events. A full queue drops the oldest event.
    INPUT_TENANT_EVENTS_MAX = 64;
    /// Maximum number of entropy devices. The second one is a spare.
    ENTROPY_SOURCES_MAX = 2;
    /// Maximum number of virtio consoles. Each needs memory for a shell session.
    VIRTIO_CONSOLES_MAX = 1;
    /// Maximum number of virtual displays. Each needs memory for a shell session and a frame buffer.
    DISPLAYS_MAX = 1;
    /// Size of the buffer for random data from an entropy device, in bytes.
    ENTROPY_BYTES = 256;
    /// Size of the virtio console's receive buffer, in bytes.
    VIRTIO_CONSOLE_RECEIVE_BYTES = 4096;
    /// Size of the virtio console's send buffer, in bytes.
    VIRTIO_CONSOLE_TRANSMIT_BYTES = 16 * 1024;
    /// Number of buffers shared with the virtio console in each direction.
    VIRTIO_CONSOLE_BUFFERS = 8;
    /// Maximum size of the virtual display's frame buffer, in bytes. This fits 2560 x 1600 pixels.
    GPU_DISPLAY_BYTES_MAX = 16_384_000;
    /// Maximum number of concurrent commands per GPU.
    GPU_COMMANDS_MAX = 4;
    /// Maximum number of unread events per virtio input device.
    VIRTIO_INPUT_EVENTS_MAX = 64;
    /// Maximum number of input devices.
    INPUT_DEVICES_MAX = 6;
    /// Maximum number of devices per USB controller, including hubs.
    USB_DEVICES_MAX = 32;
    /// Maximum number of key events per USB controller in one tick. One HID report can produce 20.
    USB_KEY_EVENTS_MAX = 64;
    /// Size of the serial port's receive buffer, in bytes.
    SERIAL_RECEIVE_BYTES = 4096;
    /// Size of the serial port's send buffer, in bytes.
    SERIAL_TRANSMIT_BYTES = 16 * 1024;
}

const _: () = assert!(SERIAL_TRANSMIT_BYTES >= 4 * LINE_MAX);
const _: () = assert!(IO_SEGMENTS_MAX + 2 <= VIRTIO_QUEUE_ENTRIES_MAX);
