title: Intentions
about: Which service may call which. A `service-intentions` config entry shows the same intentions by destination.
