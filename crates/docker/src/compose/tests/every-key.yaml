# A file with every key that has an effect. The service `web` stands for `ServiceSpec::example()`.
name: shop
services:
  web:
    image: a
    entrypoint: [/bin/run, a b]
    command: [--verbose, "it's"]
    environment: {A: 1, B: 'x, y'}
    user: www:www
    working_dir: /srv
    init: true
    tty: true
    stdin_open: true
    stop_signal: SIGINT
    stop_grace_period: 1m30.7s
    mem_limit: 64m
    mem_reservation: 16m
    cpus: 0.5
    cpu_rt_runtime: 2500
    cpu_rt_period: 20000
    pids_limit: 9
    shm_size: 1m
    ulimits: {memlock: -1, nofile: {soft: 1024, hard: 4096}}
    logging: {options: {max-size: 2m, max-file: 3}}
    read_only: true
    ports: ['8081:80', '53:53/udp']
    expose: [81, 82]
    hostname: www
    extra_hosts: ['db=10.0.0.5', 'host=host-gateway', 'mail=::1']
    dns: [10.0.0.2, 10.0.0.3]
    dns_search: [home.arpa, lan]
    dns_opt: ['ndots:2', rotate]
    privileged: true
    devices: [/dev/fuse, '/dev/net/tun:/dev/net/tun']
    cap_add: [NET_ADMIN, kill]
    cap_drop: [CHOWN, MKNOD]
    group_add: [7, audio]
    security_opt: ['no-new-privileges:true']
    sysctls: {net.core.somaxconn: 1024, vm.swappiness: 1}
    healthcheck:
      test: "check 'a,b' || exit 1"
      interval: 5s
      timeout: 1.5s
      retries: 2
      start_period: 1m
      start_interval: 1s
    restart: on-failure:3
    depends_on:
      db: {condition: service_healthy, restart: true}
      migrate: {condition: service_completed_successfully}
      debug: {condition: service_started, required: false}
    labels:
      prometheus.io/scrape: true
      prometheus.io/port: 81
      prometheus.io/path: /stats
      rayos.bandwidth: 1000
      rayos.bucket.1: photos
      rayos.bucket.2: invoices
      rayos.connect.1: db.example:5432
      rayos.connect.2: '[fd00::1]:80'
      rayos.disk: 1G
      rayos.gpus: 1
      rayos.group: shop-all
      rayos.handler: cgi
      rayos.http-port: 81
      rayos.key-prefix.1: 'shop:'
      rayos.key-prefix.2: 'cart:'
      rayos.liveness: /live,port=81,period=3s
      rayos.node: 2
      rayos.placement: anti-affinity
      rayos.priority: 7
      rayos.readiness: tcp,port=80
      rayos.scrape: all
      rayos.secret.1: key
      rayos.secret.2: token:/etc/token
      rayos.startup: exec:ready now,delay=2s
      rayos.tenant: 2
  db:
    image: a
    restart: "no"
    healthcheck: {test: [CMD, check, now]}
    volumes: [/anonymous]
    deploy:
      replicas: 2
      restart_policy: {condition: any}
      resources: {limits: {cpus: '0.335', pids: 4, memory: 1g}, reservations: {memory: 20m}}
      update_config: {order: start-first, parallelism: 2}
  migrate:
    image: a
    container_name: migration
    network_mode: bridge
    restart: always
    deploy: {restart_policy: {delay: 1s}}
  debug: {image: a, profiles: [debug]}
  side:
    image: a
    network_mode: service:migrate
    volumes_from: ['files:ro', 'container:other:ro']
    healthcheck: {disable: true, interval: 1s}
    restart: unless-stopped
  alone: {image: a, network_mode: none, deploy: {restart_policy: {condition: none}}, entrypoint: [], command: ''}
  values:
    image: a
    env_file: variables
    label_file: variables
    labels: {empty: , number: 010, FROM_FILE: own}
    environment: {A: 022, B: True, C: 1.50, D: 0x1F, E: 1_000, F: 1e3, G: yes, H: 2001-01-01, I: 0o17, J: +5, K: .5, L: 089,
      M: 12345678901234567890123, N: !!str 022, O: 0.00001, P: 1234567.0, Q: -0, R: 1:30, S: 2001-01-01T10:00:00Z, T: 1.2.3,
      U: , V: $TOKEN, W: 123456.5, X: 2001-13-01}
    cpu_quota: 5000
    cpu_period: 10000
    cpu_shares: 5
    cpuset: '0'
    oom_score_adj: 4
    blkio_config: {weight: 30}
    memswap_limit: -1
    annotations: {a: b}
    platform: linux/amd64
    runtime: runc
    privileged: False
    logging: {driver: local, options: {max-size: 1m}}
  files:
    image: a
    volumes:
      - data:/data
      - data:/data2/:ro,nocopy
      - outer:/outer
      - named:/named
      - ./x/:/x:ro,z
      - ./x:/x2:rshared
      - .:/all
      - ../y:/y
      - ~/z:/z
      - /srv/media:/media
      - /etc/localtime:/etc/localtime:ro
      - {type: bind, source: ./l, target: /l, bind: {create_host_path: false}}
      - {type: volume, source: data, target: /b, read_only: true, volume: {subpath: a/b, nocopy: true}}
      - {type: volume, target: /c, volume: {nocopy: true}}
      - {type: tmpfs, target: /t, tmpfs: {size: 1m, mode: 0700}}
    tmpfs: [/run, '/tmp:exec,size=1m']
    secrets: [key, {source: key, target: other}, {source: token, target: /etc/token, uid: '5', mode: '440'}]
    configs: [file, {source: file, target: /etc/file}, {source: text, gid: '7', mode: 0400}, {source: text, target: /b.txt}]
  networks:
    image: a
    scale: 2
    links: [db, 'migrate:m']
    external_links: [other, 'another:alias']
    ports: [90, '9000-9005:91', '127.0.0.1:92:92', '[::]::93', '0:94', {target: 95, protocol: udp}]
    expose: [82-83, 67/udp]
    networks:
      lan:
      outer:
      second: {priority: 5}
      front: {aliases: [shop.example], ipv4_address: 172.20.0.2, ipv6_address: 'fd00::3', link_local_ips: [169.254.1.1], driver_opts: {a: b}}
volumes:
  data: {labels: {a: b}}
  outer: {external: true}
  named: {name: other, driver: local}
  unused:
networks:
  lan: {name: lan, internal: true, attachable: true, labels: [a=b], driver: bridge, driver_opts: {com.docker.network.driver.mtu: 1400}}
  outer: {external: true}
  second:
  unused:
  front:
    enable_ipv6: true
    ipam:
      driver: default
      config:
        - {subnet: 172.20.0.0/24, gateway: 172.20.0.1, ip_range: 172.20.0.0/25, aux_addresses: {a: 172.20.0.9}}
        - {subnet: 'fd00::/64'}
secrets: {key: {file: variables}, token: {environment: TOKEN}}
configs: {file: {file: ./variables}, text: {content: hello}}
