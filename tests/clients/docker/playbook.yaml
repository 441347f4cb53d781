# Checks that docker_container changes a container on DOCKER_HOST only if it differs from the task.
- hosts: localhost
  gather_facts: false
  tasks:
    - community.docker.docker_container:
        use_ssh_client: true
        timeout: 600
        name: ansible-web
        state: "{{ item.state }}"
        image: busybox
        command: [httpd, -f, -h, /data]
        env: {REVISION: "{{ item.revision }}"}
        labels: {owner: ansible}
        memory: 64M
        published_ports: ["8088:80"]
        restart_policy: unless-stopped
        stop_timeout: 1
        volumes: ["ansible-data:/data"]
        healthcheck: {test: [CMD, "true"], interval: 30s}
      diff: true
      register: result
      failed_when: result is failed or result.changed != item.changes
      loop:
        - {state: started, revision: a, changes: true}
        - {state: started, revision: a, changes: false}
        - {state: started, revision: b, changes: true}
        - {state: started, revision: b, changes: false}
        - {state: stopped, revision: b, changes: true}
        - {state: stopped, revision: b, changes: false}
        - {state: absent, revision: b, changes: true}
        - {state: absent, revision: b, changes: false}
