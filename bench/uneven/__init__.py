"""`make bench ONLY=load`: what callers see when instances are uneven or overloaded.

All sides get the same arrivals and service times in one run, and each side has instances of its own.
The applications only sleep, so the figures show the choice of an instance, and not the speed of a proxy.
"""
