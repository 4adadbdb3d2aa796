# The variables port and token come from the test.
- hosts: localhost
  gather_facts: false
  module_defaults:
    community.general.consul_kv: &node {host: 127.0.0.1, port: "{{ port }}", token: "{{ token }}"}
    group/community.general.consul: *node
  tasks:
    - name: Write a key, repeat the write, change the key, and delete another one
      community.general.consul_kv:
        key: "ansible/{{ item.key }}"
        value: "{{ item.value | default(omit) }}"
        state: "{{ item.state | default('present') }}"
      loop:
        - {key: colour, value: blue}
        - {key: colour, value: blue}
        - {key: colour, value: grün}
        - {key: old, state: absent}
      register: writes

    - name: Create a policy, and repeat this
      community.general.consul_policy:
        name: ansible
        rules: key_prefix "ansible/" { policy = "read" }
      loop: [1, 2]
      register: policies

    - name: Create a token, repeat this, and delete the token
      community.general.consul_token:
        accessor_id: 5f1c7a52-0d5e-4c0b-9a53-6f6d2f0c1b11
        policies: [{name: ansible}]
        state: "{{ item }}"
      loop: [present, present, absent]
      register: tokens

    - name: A repetition changes nothing
      ansible.builtin.assert:
        that:
          - writes.results | map(attribute='changed') == [true, false, true, true]
          - policies.results | map(attribute='changed') == [true, false]
          - tokens.results | map(attribute='changed') == [true, false, true]
