# A RayOS node; see docs/guide/fleets.md. This manifest has not been tried on a cluster.
apiVersion: kubevirt.io/v1
kind: VirtualMachine
metadata:
  name: node7
spec:
  runStrategy: Always
  template:
    spec:
      domain:
        cpu:
          cores: 2
        memory:
          guest: 512Mi
        devices:
          rng: {}
          disks:
            - name: system
              disk: {bus: virtio}
            - name: seed
              disk: {bus: virtio}
          interfaces:
            - name: default
              model: virtio
              masquerade: {}
      networks:
        - name: default
          pod: {}
      volumes:
        - name: system
          containerDisk:
            image: registry.example.com/rayos:latest
        - name: seed
          cloudInitNoCloud:
            userData: |
              #cloud-config
              rayos:
                token: change-this-token
